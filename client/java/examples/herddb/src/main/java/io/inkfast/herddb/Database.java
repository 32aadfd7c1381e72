package io.inkfast.herddb;

import herddb.core.DBManager;
import herddb.file.FileDataStorageManager;
import herddb.log.CommitLogManager;
import herddb.metadata.MetadataStorageManager;
import herddb.model.DataScanner;
import herddb.model.DataScannerException;
import herddb.model.ScanResult;
import herddb.model.StatementEvaluationContext;
import herddb.model.StatementExecutionResult;
import herddb.model.TableSpace;
import herddb.model.TransactionContext;
import herddb.model.commands.CommitTransactionStatement;
import herddb.sql.TranslatedQuery;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;

/** An embedded HerdDB with one table of items, for the test and the benchmark. */
final class Database implements AutoCloseable {
    private static final int BOOT_MILLIS = 120_000;
    private static final String PAYLOAD = "x".repeat(100);

    private final DBManager manager;

    /** Boots the default tablespace, which recovers it from the commit log. */
    Database(MetadataStorageManager metadata, CommitLogManager commitLog, Path directory) throws Exception {
        var data = new FileDataStorageManager(directory.resolve("data"));
        manager = new DBManager("node", metadata, data, commitLog, Files.createDirectories(directory), null);
        manager.start();
        if (!manager.waitForTablespace(TableSpace.DEFAULT, BOOT_MILLIS)) {
            manager.close();
            throw new IllegalStateException("the tablespace did not boot");
        }
        String table = "CREATE TABLE IF NOT EXISTS items (id BIGINT PRIMARY KEY, payload VARCHAR(200))";
        execute(table, List.of(), TransactionContext.NO_TRANSACTION);
    }

    /** Inserts a row, and returns when it is committed. */
    void insert(long id) {
        insert(id, TransactionContext.NO_TRANSACTION);
    }

    /** Like {@link #insert(long)}, with separate log entries for the begin, the row and the commit. */
    void insertInTransaction(long id) {
        long transaction = insert(id, TransactionContext.AUTOTRANSACTION_TRANSACTION).transactionId;
        manager.executeStatement(new CommitTransactionStatement(TableSpace.DEFAULT, transaction),
                StatementEvaluationContext.DEFAULT_EVALUATION_CONTEXT(), TransactionContext.NO_TRANSACTION);
    }

    private StatementExecutionResult insert(long id, TransactionContext transaction) {
        return execute("INSERT INTO items (id, payload) VALUES (?, ?)", List.of(id, PAYLOAD), transaction);
    }

    List<Long> ids() throws DataScannerException {
        var result = (ScanResult) execute("SELECT id FROM items", List.of(), TransactionContext.NO_TRANSACTION);
        try (DataScanner rows = result.dataScanner) {
            return rows.consume().stream().map(row -> (Long) row.get(0)).toList();
        }
    }

    void checkpoint() {
        manager.checkpoint();
    }

    private StatementExecutionResult execute(String sql, List<Object> parameters, TransactionContext transaction) {
        // The planner modifies the list.
        List<Object> copy = new ArrayList<>(parameters);
        TranslatedQuery query = manager.getPlanner().translate(TableSpace.DEFAULT, sql, copy, true, true, false, -1);
        return manager.executePlan(query.plan, query.context, transaction);
    }

    @Override
    public void close() {
        manager.close();
    }
}
