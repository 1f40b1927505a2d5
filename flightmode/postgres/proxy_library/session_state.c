/* Tells the proxy which state the session has between transactions. rust/pooler/src/session/server_state.rs has the format. */
#include "flightmode.h"
#include "catalog/namespace.h"
#include "catalog/pg_depend.h"
#include "catalog/pg_namespace.h"
#include "commands/prepare.h"
#include "mb/pg_wchar.h"
#include "storage/proc.h"
#include "utils/portal.h"

bool must_look; /* The state may have changed since the last report. */
bool objects_changed; /* An object was created or dropped since then. */
bool is_spoiled; /* The proxy must close this session when its client releases it. */
bool listens;
int reported_settings; /* how many settings the session had set when it was last idle */
static bool has_temporary, has_nested_listen, has_opaque_state;
static List *names; /* of the held cursors and the statements of PREPARE that may exist */
static char *last_report;
extern bool check_random_seed(double *value, void **extra, GucSource source); /* Its header differs by version. */

/* Notes state that the library can't look at, such as the memory of an interpreter. */
void note_opaque_state(void) {
	must_look = true;
	has_opaque_state = true;
	note_effect(LEFT_STATE);
}

static bool on_seed(double *value, void **extra, GucSource source) {
	note_opaque_state(); /* also after SET LOCAL or a rollback */
	return check_random_seed(value, extra, source);
}

void note_utility_state(Node *node, bool is_nested) {
	MemoryContext before = MemoryContextSwitchTo(TopMemoryContext);
	char *name = IsA(node, PrepareStmt) ? ((PrepareStmt *) node)->name : NULL;
	if (IsA(node, DeclareCursorStmt) && (((DeclareCursorStmt *) node)->options & CURSOR_OPT_HOLD))
		name = ((DeclareCursorStmt *) node)->portalname;
	for (int i = 0; name && i < list_length(names); i++)
		name = strcmp(name, list_nth(names, i)) == 0 ? NULL : name;
	if (name)
		names = lappend(names, pstrdup(name));
	else if (IsA(node, DiscardStmt) && ((DiscardStmt *) node)->target == DISCARD_ALL && !is_nested && !IsTransactionBlock()) {
		is_spoiled |= has_opaque_state; /* The client gives that state up, but the server keeps it. */
		has_opaque_state = false;
	}
	MemoryContextSwitchTo(before);
	if (IsA(node, LoadStmt))
		note_opaque_state();
	for (int i = 0; IsA(node, DoStmt) && i < list_length(((DoStmt *) node)->args); i++) {
		DefElem *part = list_nth(((DoStmt *) node)->args, i);
		if (strcmp(part->defname, "language") == 0 && strcmp(strVal(part->arg), "plpgsql") != 0) {
			note_outside_write();
			note_opaque_state();
		}
	}
	has_nested_listen |= is_nested && IsA(node, ListenStmt);
	is_spoiled |= is_nested && IsA(node, DeallocateStmt); /* It may drop the proxy's statements. */
	must_look |= !IsA(node, TransactionStmt);
}

/* Needs its own transaction: ON COMMIT DROP follows the last callback that may read the catalog. */
static bool has_objects(Oid schema) {
	MemoryContext before = CurrentMemoryContext;
	ScanKeyData keys[2];
	HOLD_INTERRUPTS();
	ExitOnAnyError = true; /* The client would take an ERROR for that of its statement. */
	StartTransactionCommand();
	ScanKeyInit(&keys[0], Anum_pg_depend_refclassid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(NamespaceRelationId));
	ScanKeyInit(&keys[1], Anum_pg_depend_refobjid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(schema));
	bool found = sum_rows(DependRelationId, DependReferenceIndexId, keys, NULL) > 0;
	CommitTransactionCommand();
	ExitOnAnyError = false;
	RESUME_INTERRUPTS();
	MemoryContextSwitchTo(before);
	return found;
}

static bool is_listening(void) {
	ReturnSetInfo rows = {.type = T_ReturnSetInfo, .econtext = CreateStandaloneExprContext()};
	FmgrInfo function = {.fn_mcxt = CurrentMemoryContext};
	pg_listening_channels(&(FunctionCallInfoBaseData) {.flinfo = &function, .resultinfo = (Node *) &rows});
	return rows.isDone == ExprMultipleResult;
}

static void add_value(StringInfo report, const char *name, const char *volatile value, bool may_set) {
	MemoryContext before = CurrentMemoryContext;
	PG_TRY();
		value = value ? pg_server_to_client(value, strlen(value)) : "";
	PG_CATCH(); /* The client's encoding lacks a character. */
		MemoryContextSwitchTo(before);
		FlushErrorState();
		value = NULL;
	PG_END_TRY();
	if (may_set && value && report->len + strlen(value) <= 128 * 1024)
		appendStringInfo(report, "%s %zu %s", name, strlen(value), value);
	else
		appendStringInfo(report, "%s - ", name);
}

static void add_setting(StringInfo report, struct config_generic *one) {
	/* That flag marks the seed and the modes of a transaction, and three strings: the role, the session user and our startup. */
	if ((one->flags & GUC_NO_RESET_ALL) && one->vartype != PGC_STRING)
		return;
	const char *value = one->vartype == PGC_REAL ? psprintf("%.17g", *TYPED(one, real)->variable)
		: GetConfigOption(one->name, true, false);
#if PG_VERSION_NUM >= 150000
	add_value(report, one->name, value, one->context == PGC_USERSET || one->srole == GetAuthenticatedUserId());
#else
	add_value(report, one->name, value, one->context == PGC_USERSET || session_auth_is_superuser);
#endif
}

#if PG_VERSION_NUM >= 160000
#define SHMQueueEmpty dlist_is_empty
#endif

/* Runs before a ReadyForQuery outside of a transaction. The server frees its memory before the next one. */
void report_state(void) {
	if (!must_look)
		return;
	StringInfo report = makeStringInfo();
	bool has_lock = false, has_cursor = !ThereAreNoReadyPortals(), has_statement = false;
	Oid schema, toast_schema;
	ListCell *cell;
	appendBinaryStringInfo(report, "flightmode.state", sizeof "flightmode.state");
	int start = report->len;
	List *settings = list_changed_settings();
	reported_settings = list_length(settings);
	foreach (cell, settings)
		add_setting(report, lfirst(cell));
	if (*list_custom_names())
		add_value(report, NAMES, list_custom_names(), true);
	for (int i = 0; i < NUM_LOCK_PARTITIONS; i++)
		has_lock |= !SHMQueueEmpty(&MyProc->myProcLocks[i]);
	foreach (cell, names) {
		PreparedStatement *statement = FetchPreparedStatement(lfirst(cell), false);
		bool is_statement = statement && statement->from_sql, is_cursor = GetPortalByName(lfirst(cell)) != NULL;
		has_statement |= is_statement;
		has_cursor |= is_cursor;
		if (!is_statement && !is_cursor) {
			pfree(lfirst(cell));
			names = foreach_delete_current(names, cell);
		}
	}
	GetTempNamespaceState(&schema, &toast_schema);
	if (objects_changed)
		has_temporary = OidIsValid(schema) && has_objects(schema);
	listens = is_listening();
	AtEOXact_HashTables(false); /* The searches for portals and channels leave scans open, and the next commit would warn. */
	has_nested_listen &= listens;
	appendStringInfo(report, "%d%d%d%d%d%d%d%d", has_temporary, has_lock, has_cursor, has_statement, has_opaque_state,
		has_nested_listen, listens, is_spoiled);
	objects_changed = false;
	must_look = has_cursor || has_statement; /* No hook sees a Close message. */
	if (last_report && strcmp(last_report, report->data + start) == 0)
		return;
	free(last_report);
	last_report = strdup(report->data + start);
	pq_putmessage('S', report->data, report->len + 1);
}

void watch_state(void) {
	TYPED(find_setting("seed"), real)->check_hook = on_seed;
	last_report = strdup("00000000");
}
