/* Runs in the proxy's server sessions, and passes their statements and messages to the other files.
 * contributing/server-library.md has the protocol. */
#include "flightmode.h"
#include "tcop/tcopprot.h"
#include "utils/timestamp.h"

PG_MODULE_MAGIC;

static bool has_tag;
static int flushes; /* since the last message */
static char *question, *outcome;
static PQcommMethods methods, next_methods;
static ProcessUtility_hook_type next_utility;
static ExecutorStart_hook_type next_executor_start;
static ExecutorRun_hook_type next_executor_run;
static ExecutorEnd_hook_type next_executor_end;

/* Shows a change of the user to extensions such as pgaudit, as `SET name FROM CURRENT`. That has no query ID, so
 * pg_stat_statements does not count it. */
static void announce_identity(char *name, const char *sql, QueryEnvironment *env, DestReceiver *dest) {
	if (!name || (pg_strcasecmp(name, "role") != 0 && pg_strcasecmp(name, "session_authorization") != 0))
		return;
	if (find_setting(name)->source != PGC_S_SESSION)
		return;
	VariableSetStmt set = {.type = T_VariableSetStmt, .kind = VAR_SET_CURRENT, .name = name};
	PlannedStmt plan = {.type = T_PlannedStmt, .commandType = CMD_UTILITY, .utilityStmt = (Node *) &set, .stmt_location = -1};
	next_utility(&plan, sql, false, PROCESS_UTILITY_TOPLEVEL, NULL, env, dest, NULL);
}

static void on_utility(PlannedStmt *plan, const char *sql, bool is_shared, ProcessUtilityContext context,
					   ParamListInfo params, QueryEnvironment *env, DestReceiver *dest, QueryCompletion *done) {
	Node *node = plan->utilityStmt;
	TransactionStmtKind kind = IsA(node, TransactionStmt) ? ((TransactionStmt *) node)->kind : TRANS_STMT_BEGIN;
	VariableSetStmt *set = IsA(node, VariableSetStmt) ? (VariableSetStmt *) node : NULL;
	bool may_reset = set ? set->kind != VAR_SET_VALUE : IsA(node, DiscardStmt);
	bool is_local = set && set->is_local;
	/* A ROLLBACK frees the node, so all that counts afterwards is read now. */
	bool is_bulk_write = IsA(node, TruncateStmt) || (IsA(node, CopyStmt) && ((CopyStmt *) node)->is_from);
	char *changed_name = NULL;
	/* The proxy's question is no statement of the application, so pg_stat_statements must not count it. */
	bool is_own = IsA(node, VariableShowStmt) && !strcmp(((VariableShowStmt *) node)->name, "flightmode.baseline");
	/* These two wait before any callback. */
	if ((kind == TRANS_STMT_COMMIT_PREPARED || kind == TRANS_STMT_ROLLBACK_PREPARED) && !IsTransactionBlock())
		begin_commit();
	note_utility_effects(node, context);
	note_utility_state(node, context != PROCESS_UTILITY_TOPLEVEL);
	if (!set && !IsA(node, TransactionStmt) && context == PROCESS_UTILITY_TOPLEVEL)
		forget_replaced_functions();
	if (!set && !IsA(node, TransactionStmt) && !IsA(node, DiscardStmt) && !is_own)
		check_role();
	if (set && context == PROCESS_UTILITY_TOPLEVEL && apply_own_set(set, done, &changed_name)) {
		announce_identity(changed_name, sql, env, dest);
		return;
	}
	if ((IsA(node, VariableShowStmt) && !is_own) || (set && set->kind == VAR_SET_CURRENT))
		remove_foreign_placeholders();
	/* This RESET is ignored, because a function could erase its caller's startup values with it. */
	if (may_reset && set && set->name && pg_strcasecmp(set->name, "flightmode.startup") == 0)
		return;
	(is_own ? standard_ProcessUtility : next_utility) (plan, sql, is_shared, context, params, env, dest, done);
	if (is_bulk_write)
		note_bulk_write(node);
	if (may_reset)
		restore_startup_values(is_local);
}

static void on_executor_start(QueryDesc *query, int flags) {
	if (has_stale_expressions && is_clients_statement(query->sourceText))
		forget_replaced_functions();
	check_role();
	check_startup_values();
	note_plan(query);
	next_executor_start(query, flags);
	redirect_set_config(query);
}

#if PG_VERSION_NUM >= 180000
static void on_executor_run(QueryDesc *query, ScanDirection direction, uint64 count) {
	next_executor_run(query, direction, count);
#else
static void on_executor_run(QueryDesc *query, ScanDirection direction, uint64 count, bool runs_once) {
	next_executor_run(query, direction, count, runs_once);
#endif
	check_startup_values();
	check_rerun();
}

static void on_executor_end(QueryDesc *query) {
	note_plan_end(query);
	/* A simple query sends its tag only after its commit. */
	if (query->sourceText == debug_query_string && query->plannedstmt->canSetTag && GetTopTransactionIdIfAny())
		snprintf(receipt.tag, sizeof receipt.tag, "%s%s " UINT64_FORMAT,
				 query->operation == CMD_SELECT ? "SELECT" : CreateCommandName((Node *) query->plannedstmt),
				 query->operation == CMD_INSERT ? " 0" : "", query->estate->es_processed);
	next_executor_end(query);
}

static int on_message(char type, const char *body, size_t length) {
	/* A commit was terminated in its wait. A full buffer must not push its tag out. */
	if (whereToSendOutput != DestRemote)
		return 0;
	if (type == 'C' || type == 's' || type == 'E' || type == 'Z')
		report_effects(type, body);
	if (type == 'Z') {
		if (body[0] == 'I')
			report_state();
		report_wal();
		receipt.messages = 0;
		receipt.tag[0] = '\0';
		has_tag = false;
	} else if (type == 'C' && !has_tag)
		has_tag = strlcpy(receipt.tag, body, sizeof receipt.tag) > 0;
	else if (type == 'D' || !strchr("123nNSA", type))
		receipt.messages++;
	flushes = 0;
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

static void report_session(void) {
	const char *replay = GetConfigOption("flightmode.replay", true, false);
	char id[33] = "", status[256];
	hex_encode(receipt.session, sizeof receipt.session, id);
	int length = snprintf(status, sizeof status, "flightmode.session%c%s %d %lld %lld %u %llu %d %.8s reports_effects",
						  0, id, MyProcPid, (long long) MyStartTimestamp, (long long) PgStartTime, MyDatabaseId,
						  (unsigned long long) GetSystemIdentifier(), DefaultXactIsoLevel > XACT_READ_COMMITTED, replay ? replay : "");
	pq_putmessage('S', status, length + 1);
}

PGDLLEXPORT void _PG_init(void) {
	/* A parallel worker loads the library too, and so can a user's LOAD. */
	if (MyBackendType != B_BACKEND || whereToSendOutput != DestRemote || debug_query_string)
		return;
	DefineCustomStringVariable("flightmode.question", "", NULL, &question, "", PGC_USERSET, GUC_NO_SHOW_ALL, NULL, NULL, NULL);
	DefineCustomStringVariable("flightmode.outcome", "", NULL, &outcome, "", PGC_INTERNAL, GUC_NO_SHOW_ALL, NULL, NULL, show_outcome);
	define_baseline();
	define_startup_values();
	define_names();
	watch_settings();
	watch_commits();
	watch_state();
	watch_clients();
	watch_schema();
	watch_compiled_functions();
	watch_calls();
	next_utility = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
	ProcessUtility_hook = on_utility;
	next_executor_start = ExecutorStart_hook ? ExecutorStart_hook : standard_ExecutorStart;
	ExecutorStart_hook = on_executor_start;
	next_executor_run = ExecutorRun_hook ? ExecutorRun_hook : standard_ExecutorRun;
	ExecutorRun_hook = on_executor_run;
	next_executor_end = ExecutorEnd_hook ? ExecutorEnd_hook : standard_ExecutorEnd;
	ExecutorEnd_hook = on_executor_end;
	next_methods = *PqCommMethods;
	methods = next_methods;
	methods.putmessage = on_message;
	methods.flush = on_flush;
	PqCommMethods = &methods;
	report_session();
}
