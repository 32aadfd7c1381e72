package io.inkfast;

import java.util.Objects;
import java.util.Optional;

/** The rule for choosing bookies, which {@link LogOptions} and {@link LedgerOptions} have in common. */
record Placement(boolean strictRacks, boolean surviveRackLoss, Optional<String> group) {
    static final Placement NONE = new Placement(false, false, Optional.empty());

    static Placement of(Call result) {
        return new Placement(
                result.flag("strict_racks"), result.flag("survive_rack_loss"), result.optionalText("group"));
    }

    Options addTo(Options options) {
        Options withRacks = options.with("strict_racks", strictRacks).with("survive_rack_loss", surviveRackLoss);
        return group.isPresent() ? withRacks.with("group", group.get()) : withRacks;
    }

    Placement withStrictRacks(boolean strictRacks) {
        return new Placement(strictRacks, surviveRackLoss, group);
    }

    Placement withSurviveRackLoss(boolean surviveRackLoss) {
        return new Placement(strictRacks, surviveRackLoss, group);
    }

    Placement withGroup(String group) {
        return new Placement(strictRacks, surviveRackLoss, Optional.of(Objects.requireNonNull(group, "group")));
    }

    Placement withoutGroup() {
        return new Placement(strictRacks, surviveRackLoss, Optional.empty());
    }
}
