package io.inkfast.pulsar;

import java.util.logging.Handler;
import java.util.logging.Level;
import java.util.logging.LogRecord;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Takes the library's messages to the broker's log. The binding's {@link System.Logger} would print to standard error. */
final class BrokerLog extends Handler {
    private static final String NAME = "io.inkfast";
    private static final Logger TARGET = LoggerFactory.getLogger(NAME);
    /** The JDK forgets the handlers of a logger that nobody refers to. */
    private static final java.util.logging.Logger SOURCE = java.util.logging.Logger.getLogger(NAME);

    private BrokerLog() {}

    static synchronized void install() {
        if (SOURCE.getUseParentHandlers()) {
            SOURCE.addHandler(new BrokerLog());
            SOURCE.setUseParentHandlers(false);
        }
    }

    @Override
    public void publish(LogRecord event) {
        if (event.getLevel().equals(Level.SEVERE)) {
            TARGET.error(event.getMessage(), event.getThrown());
        } else if (event.getLevel().equals(Level.WARNING)) {
            TARGET.warn(event.getMessage(), event.getThrown());
        } else {
            TARGET.info(event.getMessage(), event.getThrown());
        }
    }

    @Override
    public void flush() {
        // The broker's log has the buffers.
    }

    @Override
    public void close() {
        // The broker closes its log.
    }
}
