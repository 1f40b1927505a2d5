/* Runs in the proxy's server sessions. No cancel ends a commit's wait for the standby, and each commit
 * leaves a receipt. docs/reference/server-library.md has the protocol. */
#include "flightmode.h"
#include "catalog/pg_db_role_setting.h"
#include "common/hashfn.h"
#include "port/pg_bswap.h"
#include "storage/ipc.h"
#include "tcop/pquery.h"
#include "tcop/utility.h"
#include "utils/timeout.h"
#include "utils/timestamp.h"

#if PG_VERSION_NUM < 150000
#define GetFlushRecPtr(timeline) GetFlushRecPtr()
#endif
PG_MODULE_MAGIC;

static Receipt receipt;
static bool writes_receipts, owes_receipt, has_tag;
static volatile sig_atomic_t is_committing, was_cancelled;
static int flushes; /* since the last message */
static char *question, *outcome, *baseline;
static PQcommMethods methods, next_methods;
static ProcessUtility_hook_type next_utility;
static ExecutorEnd_hook_type next_executor_end;

/* Timeouts arrive as SIGINT too. */
static void on_sigint(SIGNAL_ARGS) {
	if (is_committing)
		was_cancelled = true;
	else
		StatementCancelHandler(postgres_signal_arg);
}

static void begin_commit(void) {
	is_committing = true;
	CHECK_FOR_INTERRUPTS(); /* an earlier cancel still rolls back */
	QueryCancelPending = false;
}

/* Drops a cancel, which would report an error for a stored row. Only a procedure has more to cancel. */
static void end_commit(bool statement_goes_on) {
	is_committing = false;
	if (was_cancelled && statement_goes_on)
		StatementCancelHandler(SIGINT);
	else if (was_cancelled) {
		get_timeout_indicator(STATEMENT_TIMEOUT, true);
		get_timeout_indicator(LOCK_TIMEOUT, true);
	}
	was_cancelled = owes_receipt = false;
}

static void on_transaction(XactEvent event, void *arg) {
	bool has_id = TransactionIdIsValid(GetTopTransactionIdIfAny());
	bool begins = event == XACT_EVENT_PRE_COMMIT || event == XACT_EVENT_PRE_PREPARE;
	/* An exiting backend drops its temporary tables. That commit is no client's. */
	if (proc_exit_inprogress)
		return;
	if (event == XACT_EVENT_PRE_COMMIT)
		find_cached_sequences();
	owes_receipt |= writes_receipts && event == XACT_EVENT_PRE_COMMIT;
	if (begins && owes_receipt && has_id && receipt.messages > 0)
		pq_flush();
	if (begins)
		begin_commit();
	/* A transaction that only notifies gets its ID during the commit, and its receipt after it. */
	if (owes_receipt && has_id && event != XACT_EVENT_ABORT) {
		XLogRecPtr last_record = XactLastRecEnd;
		receipt.number++;
		write_noop(&receipt, sizeof receipt);
		XactLastRecEnd = last_record; /* or writes to unlogged tables would wait for the standby */
		owes_receipt = false;
	}
	if (!begins)
		end_commit(event == XACT_EVENT_COMMIT && ActivePortal != NULL);
}

static void on_utility(PlannedStmt *plan, const char *sql, bool is_shared, ProcessUtilityContext context,
					   ParamListInfo params, QueryEnvironment *env, DestReceiver *dest, QueryCompletion *done) {
	Node *node = plan->utilityStmt;
	TransactionStmtKind kind = IsA(node, TransactionStmt) ? ((TransactionStmt *) node)->kind : TRANS_STMT_BEGIN;
	VariableSetStmt *set = IsA(node, VariableSetStmt) ? (VariableSetStmt *) node : NULL;
	/* The proxy's question is no statement of the application, so pg_stat_statements must not count it. */
	bool is_own = IsA(node, VariableShowStmt) && !strcmp(((VariableShowStmt *) node)->name, "flightmode.baseline");
	/* These two wait before any callback. */
	if ((kind == TRANS_STMT_COMMIT_PREPARED || kind == TRANS_STMT_ROLLBACK_PREPARED) && !IsTransactionBlock())
		begin_commit();
	note_utility(node, context != PROCESS_UTILITY_TOPLEVEL);
	if (set && context == PROCESS_UTILITY_TOPLEVEL && apply_own_set(set, done))
		return;
	(is_own ? standard_ProcessUtility : next_utility) (plan, sql, is_shared, context, params, env, dest, done);
}

/* A simple query sends its tag only after its commit. */
static void on_executor_end(QueryDesc *query) {
	if (query->sourceText == debug_query_string && query->plannedstmt->canSetTag && GetTopTransactionIdIfAny())
		snprintf(receipt.tag, sizeof receipt.tag, "%s%s " UINT64_FORMAT,
				 query->operation == CMD_SELECT ? "SELECT" : CreateCommandName((Node *) query->plannedstmt),
				 query->operation == CMD_INSERT ? " 0" : "", query->estate->es_processed);
	next_executor_end(query);
}

/* Reports after each receipt, and after each megabyte of others' WAL, which keeps a search short.
 * No crash takes a flushed position back, so other sessions of this postmaster may use it too. */
static void report_wal(void) {
	static uint64 number, position;
	XLogRecPtr flushed = GetFlushRecPtr(NULL);
	uint64 both[] = {pg_hton64(receipt.number), pg_hton64(flushed)};
	char status[sizeof "flightmode.wal" + 33] = "flightmode.wal";
	if (receipt.number == number && flushed < position + 1024 * 1024)
		return;
	number = receipt.number;
	position = flushed;
	hex_encode((char *) both, sizeof both, status + sizeof "flightmode.wal");
	pq_putmessage('S', status, sizeof status);
}

static int on_message(char type, const char *body, size_t length) {
	/* A commit was terminated in its wait. A full buffer must not push its tag out. */
	if (whereToSendOutput != DestRemote)
		return 0;
	flushes = 0;
	if (type == 'Z') {
		if (body[0] == 'I')
			report_state();
		if (writes_receipts && !RecoveryInProgress())
			report_wal();
		receipt.messages = receipt.tag[0] = has_tag = 0;
	} else if (type == 'C' && !has_tag)
		has_tag = strlcpy(receipt.tag, body, sizeof receipt.tag) > 0;
	else if (type == 'D' || !strchr("123nNSA", type))
		receipt.messages++;
	return next_methods.putmessage(type, body, length);
}

/* Two Flush messages after a ReadyForQuery announce another client. A listener also flushes for notifications. */
static int on_flush(void) {
	if (++flushes == 3 && !listens && !IsTransactionOrTransactionBlock())
		on_new_client();
	return next_methods.flush();
}

static const char *show_outcome(void) {
	return find_outcome(question);
}

static uint32 hash_row(HeapTuple row) {
	return hash_bytes((unsigned char *) GETSTRUCT(row), row->t_len - row->t_data->t_hoff);
}

/* Changes with each ALTER ROLE or DATABASE ... SET, and each column (see the proxy's session_baseline.rs). */
static const char *show_baseline(void) {
	PGFunction counters[] = {pg_stat_get_tuples_inserted, pg_stat_get_tuples_updated, pg_stat_get_tuples_deleted};
	uint32 settings = sum_rows(DbRoleSettingRelationId, InvalidOid, NULL, hash_row), columns = 0;
	for (int at = 0; at < lengthof(counters) && PG_VERSION_NUM >= 150000; at++)
		columns += DatumGetInt64(DirectFunctionCall1(counters[at], ObjectIdGetDatum(AttributeRelationId)));
	return psprintf("baseline %u %u", settings, columns);
}

PGDLLEXPORT void _PG_init(void) {
	const char *receipts = GetConfigOption("flightmode.receipts", true, false);
	const char *replay = GetConfigOption("flightmode.replay", true, false);
	char id[33] = "", status[256];
	/* A parallel worker loads the library too, and so can a user's LOAD. */
	if (MyBackendType != B_BACKEND || whereToSendOutput != DestRemote || debug_query_string)
		return;
	if (!pg_strong_random(receipt.session, sizeof receipt.session))
		elog(ERROR, "flightmode_1 got no random bytes");
	writes_receipts = receipts && strcmp(receipts, "on") == 0;
	DefineCustomStringVariable("flightmode.question", "", NULL, &question, "", PGC_USERSET, GUC_NO_SHOW_ALL, NULL, NULL, NULL);
	DefineCustomStringVariable("flightmode.outcome", "", NULL, &outcome, "", PGC_INTERNAL, GUC_NO_SHOW_ALL, NULL, NULL, show_outcome);
	DefineCustomStringVariable("flightmode.baseline", "", NULL, &baseline, "", PGC_INTERNAL, GUC_NO_SHOW_ALL, NULL, NULL, show_baseline);
	watch_state();
	watch_clients();
	pqsignal(SIGINT, on_sigint);
	RegisterXactCallback(on_transaction, NULL);
	next_utility = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = on_utility;
	next_executor_end = ExecutorEnd_hook ? ExecutorEnd_hook : standard_ExecutorEnd;
	ExecutorEnd_hook = on_executor_end;
	methods = next_methods = *PqCommMethods;
	methods.putmessage = on_message;
	methods.flush = on_flush;
	PqCommMethods = &methods;
	hex_encode(receipt.session, sizeof receipt.session, id);
	pq_putmessage('S', status, 1 + snprintf(status, sizeof status, "flightmode.session%c%s %d %lld %lld %u %llu %d %.8s",
				  0, id, MyProcPid, (long long) MyStartTimestamp, (long long) PgStartTime, MyDatabaseId,
				  (unsigned long long) GetSystemIdentifier(), DefaultXactIsoLevel > XACT_READ_COMMITTED, replay ? replay : ""));
}
