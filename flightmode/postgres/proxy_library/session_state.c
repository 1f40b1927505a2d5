/* Tells the proxy which state the session has between transactions. rust/pooler/src/session/server_state.rs has the format. */
#include "flightmode.h"
#include "catalog/namespace.h"
#include "catalog/pg_depend.h"
#include "catalog/pg_language.h"
#include "catalog/pg_namespace.h"
#include "catalog/pg_proc.h"
#include "commands/prepare.h"
#include "mb/pg_wchar.h"
#include "storage/proc.h"
#include "utils/lsyscache.h"
#include "utils/portal.h"

/* The functions whose state the library can't look at. */
static const char *const KEEPERS[] = {"setseed", "dblink_connect", "dblink_connect_u", "pg_backup_start", "pg_start_backup",
	"pg_replication_origin_session_setup", "pg_create_logical_replication_slot", "pg_create_physical_replication_slot", "isn_weak"};
static bool must_look, objects_changed, has_temporary, has_nested_listen, has_opaque_state, is_spoiled;
bool listens;
static List *names; /* of the held cursors and the statements of PREPARE that may exist */
static char *last_report;
static object_access_hook_type next_access;
static needs_fmgr_hook_type next_needs;
extern bool check_random_seed(double *value, void **extra, GucSource source); /* Its header differs by version. */

/* Whether a function may keep a client's data in the memory of an unknown C library, or of an interpreter.
 * Only a VOLATILE one may have side effects, but scripts often keep a cache in GD, SD or %_SHARED. */
static bool may_keep_state(Oid id, bool is_called) {
	static const char known[] = " dblink isn "
#include "stateless_libraries.h"
		;
	HeapTuple row = SearchSysCache1(PROCOID, ObjectIdGetDatum(id));
	if (!row)
		return false;
	Form_pg_proc function = (Form_pg_proc) GETSTRUCT(row);
	bool keeps = false, is_null;
	is_called |= function->provolatile == 'v' && (function->prorettype == TRIGGEROID || function->prorettype == EVENT_TRIGGEROID);
	if (function->prolang == ClanguageId && is_called) {
		char *path = TextDatumGetCString(SysCacheGetAttr(PROCOID, row, Anum_pg_proc_probin, &is_null));
		char *file = strrchr(path, '/') ? strrchr(path, '/') + 1 : path;
		keeps = !strstr(known, psprintf(" %s ", strsep(&file, "-.")));
	} else if (function->prolang >= FirstNormalObjectId && strcmp(get_language_name(function->prolang, false), "plpgsql") != 0) {
		char *code = TextDatumGetCString(SysCacheGetAttr(PROCOID, row, Anum_pg_proc_prosrc, &is_null));
		keeps = function->provolatile == 'v' || strstr(code, "GD") || strstr(code, "SD") || strstr(code, "_SHARED");
	}
	ReleaseSysCache(row);
	return keeps;
}

/* Sees each call in an expression, and each object that is created or dropped. */
static void on_access(ObjectAccessType access, Oid class, Oid id, int part, void *argument) {
	if (next_access)
		next_access(access, class, id, part, argument);
	if (access == OAT_POST_CREATE || access == OAT_DROP)
		must_look = objects_changed = true;
	else if (access == OAT_FUNCTION_EXECUTE && (id == F_CURRVAL || id == F_LASTVAL))
		on_value_read();
	else if (access == OAT_FUNCTION_EXECUTE && id != F_NEXTVAL && func_volatile(id) == 'v') {
		char *name = get_func_name(id);
		for (size_t i = 0; name && i < lengthof(KEEPERS); i++)
			has_opaque_state |= strcmp(name, KEEPERS[i]) == 0;
		has_opaque_state |= id >= FirstNormalObjectId && may_keep_state(id, true);
		must_look = true;
	}
}

/* Sees each function that is not built in, also that of a trigger or a type. */
static bool on_function_lookup(Oid id) {
	has_opaque_state |= may_keep_state(id, false);
	must_look = true;
	return next_needs && next_needs(id);
}

static bool on_seed(double *value, void **extra, GucSource source) {
	must_look = has_opaque_state = true; /* also after SET LOCAL or a rollback */
	return check_random_seed(value, extra, source);
}

void note_utility(Node *node, bool is_nested) {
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
	has_opaque_state |= IsA(node, LoadStmt);
	for (int i = 0; IsA(node, DoStmt) && i < list_length(((DoStmt *) node)->args); i++) {
		DefElem *part = list_nth(((DoStmt *) node)->args, i);
		has_opaque_state |= strcmp(part->defname, "language") == 0 && strcmp(strVal(part->arg), "plpgsql") != 0;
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

static void add_setting(StringInfo report, struct config_generic *one) {
	/* That flag marks the seed and the modes of a transaction, and three strings: the role, the session user and our startup. */
	if (!is_set_by_client(one) || ((one->flags & GUC_NO_RESET_ALL) && one->vartype != PGC_STRING))
		return;
	MemoryContext before = CurrentMemoryContext;
	const char *volatile value = one->vartype == PGC_REAL ? psprintf("%.17g", *((struct config_real *) one)->variable)
		: GetConfigOption(one->name, true, false);
#if PG_VERSION_NUM >= 150000
	bool may_set = one->context == PGC_USERSET || one->srole == GetAuthenticatedUserId();
#else
	bool may_set = one->context == PGC_USERSET || session_auth_is_superuser;
#endif
	PG_TRY();
		value = value ? pg_server_to_client(value, strlen(value)) : "";
	PG_CATCH(); /* The client's encoding lacks a character. */
		MemoryContextSwitchTo(before);
		FlushErrorState();
		value = NULL;
	PG_END_TRY();
	if (may_set && value && report->len + strlen(value) <= 128 * 1024)
		appendStringInfo(report, "%s %zu %s", one->name, strlen(value), value);
	else
		appendStringInfo(report, "%s - ", one->name);
}

#if PG_VERSION_NUM >= 160000
static dlist_node *nondefaults; /* the head of the server's list; get_guc_variables() would sort all settings */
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
	AtEOXact_HashTables(false); /* The search for portals leaves its scan open, and the next commit would warn. */
	appendBinaryStringInfo(report, "flightmode.state", sizeof "flightmode.state");
	int start = report->len;
#if PG_VERSION_NUM >= 160000
	for (dlist_node *at = nondefaults->next; at != nondefaults; at = at->next)
		add_setting(report, dlist_container(struct config_generic, nondef_link, at));
#else
	for (struct config_generic **at = get_guc_variables(), **end = at + GetNumConfigOptions(); at < end; at++)
		add_setting(report, *at);
#endif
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
#if PG_VERSION_NUM >= 160000
	/* A new setting goes to the end of the circular list, so the head follows it. */
	if (find_setting("flightmode.state"))
		elog(ERROR, "the name flightmode.state is reserved");
	SetConfigOption("flightmode.state", "", PGC_USERSET, PGC_S_OVERRIDE);
	nondefaults = find_setting("flightmode.state")->nondef_link.next;
#endif
	((struct config_real *) find_setting("seed"))->check_hook = on_seed;
	last_report = strdup("00000000");
	next_access = object_access_hook;
	object_access_hook = on_access;
	next_needs = needs_fmgr_hook;
	needs_fmgr_hook = on_function_lookup;
}
