package io.inkfast;

import java.util.Optional;
import java.util.OptionalLong;

/** The writer of a log at one moment. Returned by {@link Log#leaders}. */
public final class Leader {
    private final Item item;

    Leader(Item item) {
        this.item = item;
    }

    /** Returns the writer's epoch, unless the log does not exist. It can be passed to {@link TakeOver#after}. */
    public OptionalLong epoch() {
        return item.epoch() == -1 ? OptionalLong.empty() : OptionalLong.of(item.epoch());
    }

    /** Returns the writer's announcement, unless it made none, has terminated, or has let its lease expire. */
    public Optional<byte[]> announcement() {
        return Optional.ofNullable(item.bytes());
    }

    @Override
    public String toString() {
        return "Leader[epoch=" + epoch() + ", hasAnnouncement=" + announcement().isPresent() + "]";
    }
}
