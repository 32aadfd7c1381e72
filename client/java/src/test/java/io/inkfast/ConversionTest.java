package io.inkfast;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

/** Tests that need no cluster. */
final class ConversionTest {
    @Test
    void theVersionsOfTheJarAndTheLibraryMustMatch() {
        assertEquals(System.getProperty("project.version"), Native.VERSION);
        Binding.load();
        var error = assertThrows(UnsatisfiedLinkError.class, () -> Binding.checkVersion("0.0.7", new File("library")));
        String message = error.getMessage();
        assertTrue(message.contains("0.0.7") && message.contains(Native.VERSION), message);
    }

    @Test
    void anUnknownCodeBecomesTheClassOfItsKind() {
        List<Class<?>> kinds = List.of(InkfastException.Unavailable.class, InkfastException.Ended.class,
                InkfastException.Fenced.class, InkfastException.UnknownOutcome.class, InkfastException.NotFound.class,
                InkfastException.Invalid.class);
        for (int kind = 1; kind <= kinds.size(); kind++) {
            InkfastException error = error(99, Map.of("kind", (long) kind));
            assertEquals(kinds.get(kind - 1), error.getClass());
            assertEquals(99, error.code());
        }
    }

    @Test
    void aGapHasItsBounds() {
        var lost = assertInstanceOf(InkfastException.Lost.class, error(Native.LOST, Map.of("from", 5L, "to", 9L)));
        assertEquals(List.of(5L, 9L), List.of(lost.from(), lost.to()));
    }

    @Test
    void theErrorsOfLedgersHaveClassesOfTheirOwn() {
        assertInstanceOf(InkfastException.LedgerDeleted.class, error(11, Map.of()));
        assertInstanceOf(InkfastException.BeyondEnd.class, error(14, Map.of()));
        assertInstanceOf(InkfastException.NotConfirmed.class, error(15, Map.of()));
        var lost = assertInstanceOf(InkfastException.EntriesLost.class, error(30, Map.of("from", 5L, "to", 9L)));
        assertEquals(List.of(5L, 9L), List.of(lost.from(), lost.to()));
    }

    @Test
    void ledgerOptionsShareNoArrayWithTheUser() {
        byte[] value = {1};
        LedgerOptions options = LedgerOptions.defaults().withCustomMetadata(Map.of("key", value));
        value[0] = 2;
        options.customMetadata().get("key")[0] = 3;
        assertArrayEquals(new byte[] {1}, options.customMetadata().get("key"));
    }

    private static InkfastException error(int code, Map<String, Long> fields) {
        return InkfastException.of(code, "message", name -> fields.getOrDefault(name, -1L));
    }

    @Test
    void batchesHaveTheEncodingOfProtobuf() {
        List<byte[]> commands = List.of(new byte[] {7}, new byte[0], new byte[300]);
        byte[] batch = Batch.encode(commands);
        assertEquals("0a0107" + "0a00" + "0aac02" + "00".repeat(300), HexFormat.of().formatHex(batch));
        assertArrayEquals(commands.toArray(), Batch.decode(batch).toArray());
    }

    @Test
    void otherRecordsAreNoBatches() {
        for (String record : List.of("", "0a", "0a02ff", "0a8000", "0a80", "0affffffff0f", "1200", "0a0000")) {
            assertEquals(List.of(), Batch.decode(HexFormat.of().parseHex(record)), record);
        }
    }
}
