package io.inkfast;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import org.junit.jupiter.api.Test;

/** The test plays the threads: it runs each one when it chooses to. */
class CallbackPoolTest {
    private final Queue<Runnable> comingThreads = new ArrayDeque<>();
    private final List<Integer> ended = new ArrayList<>();
    private boolean isAtThreadLimit;
    private final CallbackPool pool = new CallbackPool(thread -> {
        if (isAtThreadLimit) {
            throw new OutOfMemoryError("unable to create native thread");
        }
        comingThreads.add(thread);
    });

    @Test
    void tasksThatDoNotBlockShareAThread() {
        for (int task : List.of(1, 2, 3, 4)) {
            pool.execute(() -> ended.add(task));
        }
        comingThreads.remove().run();
        assertEquals(List.of(1, 2, 3, 4), ended);
        assertEquals(1, comingThreads.size());
    }

    @Test
    void anotherThreadRunsTheTasksBehindOneThatBlocks() {
        for (int task : List.of(1, 2)) {
            pool.execute(() -> {
                comingThreads.remove().run();
                ended.add(task);
            });
        }
        pool.execute(() -> ended.add(3));
        comingThreads.remove().run();
        assertEquals(List.of(3, 2, 1), ended);
    }

    @Test
    void atTheLimitOfThreadsATaskIsRefusedOrRun() {
        pool.execute(() -> ended.add(1));
        pool.execute(() -> ended.add(2));
        isAtThreadLimit = true;
        comingThreads.remove().run();
        assertThrows(OutOfMemoryError.class, () -> pool.execute(() -> ended.add(3)));

        isAtThreadLimit = false;
        pool.execute(() -> ended.add(4));
        comingThreads.remove().run();
        assertEquals(List.of(1, 2, 4), ended);
        assertTrue(comingThreads.isEmpty());
    }

    @Test
    void aTaskBehindOneThatBlocksRunsOnceTheLimitOfThreadsHasPassed() {
        pool.execute(() -> {
            isAtThreadLimit = false;
            pool.callThreadIfNeeded();
            comingThreads.remove().run();
            ended.add(1);
        });
        pool.execute(() -> ended.add(2));
        isAtThreadLimit = true;
        comingThreads.remove().run();
        assertEquals(List.of(2, 1), ended);
    }
}
