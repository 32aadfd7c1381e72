package io.inkfast.pulsar;

import static io.inkfast.pulsar.Fixtures.assertRefused;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.testng.Assert.assertEquals;

import io.inkfast.pulsar.Claim.Home;
import io.inkfast.pulsar.Claim.Phase;
import java.util.List;
import java.util.stream.LongStream;
import org.testng.annotations.Test;

/** The decisions about a ledger's store. */
@Test
public final class ClaimTest {
    private static final long BOUND = 5_000_000_000L;
    private static final Claim PREPARED = Claim.ofMove("a", "pulsar", BOUND, 70);
    private static final Claim SWITCHED = PREPARED.withPhase(Phase.SWITCHED);

    public void eachIdHasOneHome() {
        long first = 2 * BOUND;
        Claim replaced = SWITCHED.admitting(BOUND + 1).replacedBy("b", first);
        assertEquals(LongStream.of(BOUND - 1, BOUND, first - 1, first).mapToObj(replaced::home).toList(),
                List.of(Home.BOOKKEEPER, Home.NOWHERE, Home.NOWHERE, Home.INKFAST));
        assertEquals(replaced.withPhase(Phase.COMPLETE).home(BOUND - 1), Home.NOWHERE);
        assertRefused("were at " + first, () -> replaced.admitting(first - 1));
    }

    public void aMoveNeedsIdsAboveBookKeepersAndBelowTheOverflow() {
        assertRefused("raise-ledger-ids 4400000000`", () -> Claim.ofMove("a", "pulsar", 71, 70));
        assertRefused("must be well above", () -> Claim.ofMove("a", "pulsar", BOUND, 1L << 32));
        assertRefused("overflow", () -> Claim.ofMove("a", "pulsar", 1L << 35, 70));
    }

    public void aReplacementNeedsIdsAboveAllThatWereAdmitted() {
        Claim used = SWITCHED.admitting(BOUND + 1).admitting(2 * BOUND).admitting(BOUND + 2);
        assertRefused("must be well above", () -> used.replacedBy("b", 2 * BOUND));
        assertRefused("must be well above", () -> PREPARED.replacedBy("b", BOUND - 1));
        // After a recovery of the metastore, there is no way around the overflow.
        Claim recovered = used.admitting(1L << 46);
        assertRefused("--force", () -> recovered.replacedBy("b", BOUND));
        assertEquals(recovered.replacedBy("b", 1L << 47).firstLedger(), 1L << 47);
    }

    public void theFirstLedgerInInkfastAndTheWayBackExcludeEachOther() {
        assertRefused("until the step `switch`", () -> SWITCHED.goingBack().admitting(BOUND + 1));
        assertRefused("cannot go back", () -> SWITCHED.admitting(BOUND + 1).goingBack());
    }

    public void anEditOfAnyLineIsNoticed() {
        String stored = new String(SWITCHED.encode(), UTF_8);
        assertEquals(Claim.decode(stored.getBytes(UTF_8)), SWITCHED);
        for (String edited : List.of(stored.replace("\na\n", "\nb\n"), stored.replace("SWITCHED", "COMPLETE"),
                stored.replace("SWITCHED", "done"), stored.replace("\n5000", "\n4000"))) {
            assertRefused("was edited", () -> Claim.decode(edited.getBytes(UTF_8)));
        }
    }

    public void theLastReleaseReadsOnlyClaimsWithoutRanges() {
        Claim old = Claim.decode("1\na\npulsar\nrandom\n".getBytes(UTF_8));
        assertEquals(new String(old.admitting(7).encode(), UTF_8).lines().limit(4).toList(),
                List.of("1", "a", "pulsar", "random"));
        assertEquals(new String(PREPARED.encode(), UTF_8).lines().findFirst().orElseThrow(), "2");
    }
}
