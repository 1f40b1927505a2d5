/* Makes PL/pgSQL compile a function again if a new session would compile it differently.
 *
 * A compiled copy keeps the types of its variables and fields, and the values of its constants. PL/pgSQL replaces it
 * only if the function's row in pg_proc has another xmin. So a stale copy gets an xmin that no row has, which needs no
 * new connection.
 *
 * A copy expires only at the function's first lookup in a transaction. PL/pgSQL frees some of its memory only
 * when the transaction ends, so a compilation for each row would exhaust the memory. */
#include "flightmode.h"
#include "catalog/namespace.h"
#include "common/hashfn.h"
#include "parser/parse_expr.h"
#include "parser/parser.h"
#include "plpgsql.h"
#include "storage/proc.h"
#include "utils/plancache.h"

#if PG_VERSION_NUM >= 190000
#define standard_conforming_strings true
#endif
#if PG_VERSION_NUM >= 180000
#define CACHE_ENTRY(function) (&(function)->cfunc)
#else
#define CACHE_ENTRY(function) (function)
#endif
#if PG_VERSION_NUM >= 170000
#define THIS_TRANSACTION (MyProc->vxid.lxid)
#else
#define THIS_TRANSACTION (MyProc->lxid)
#endif
/* Its statements are parsed when they first run, so a copy that has run under different circumstances fits none. */
#define MIXED 0

extern char *locale_monetary; /* Its header needs those of ICU, which a node lacks. */

typedef struct {
	PLpgSQL_function *compiled; /* PL/pgSQL never frees this, and reuses it when it compiles the function again */
	TransactionId xmin;
	uint64 circumstances; /* under which it has run */
	bool is_expired;
} Copy;

/* A function has one copy for each trigger, and for each set of polymorphic types. */
typedef struct {
	Oid id;
	LocalTransactionId checked_in;
	uint32 schema; /* the count of schema changes then */
	List *copies;
} Function;

static HTAB *functions;
static PLpgSQL_plugin own_plugin, **plugin;
static void (*next_setup) (PLpgSQL_execstate *, PLpgSQL_function *);

/* Hashes the settings that decide what a constant means. */
static uint64 hash_constants(void) {
	uint64 numbers[] = {(uintptr_t) session_timezone, DateStyle, DateOrder, IntervalStyle, standard_conforming_strings,
						Array_nulls, Transform_null_equals};
	uint64 hash = hash_bytes_extended((unsigned char *) numbers, sizeof numbers, 0);
	return hash_bytes_extended((unsigned char *) locale_monetary, strlen(locale_monetary), hash);
}

/* Hashes all that decides what the names and constants in a function mean. */
static uint64 hash_circumstances(const Function *function) {
	Oid path[32];
	int length = fetch_search_path_array(path, lengthof(path));
	return hash_bytes_extended((unsigned char *) path, Min(length, lengthof(path)) * sizeof(Oid), hash_constants() + function->schema);
}

static void on_function_setup(PLpgSQL_execstate *state, PLpgSQL_function *compiled) {
	Function *function = hash_search(functions, &compiled->fn_oid, HASH_FIND, NULL); /* none for a DO block */
	Copy *copy = NULL;
	if (next_setup)
		next_setup(state, compiled);
	if (!function)
		return;
	for (int i = 0; !copy && i < list_length(function->copies); i++)
		if (((Copy *) list_nth(function->copies, i))->compiled == compiled)
			copy = list_nth(function->copies, i);
	uint64 circumstances = hash_circumstances(function);
	if (copy && !copy->is_expired && copy->xmin == CACHE_ENTRY(compiled)->fn_xmin && copy->circumstances != circumstances)
		circumstances = MIXED;
	if (!copy) {
		MemoryContext before = MemoryContextSwitchTo(TopMemoryContext);
		copy = palloc(sizeof(Copy));
		function->copies = lappend(function->copies, copy);
		MemoryContextSwitchTo(before);
	}
	*copy = (Copy) {compiled, CACHE_ENTRY(compiled)->fn_xmin, circumstances, false};
}

/* PL/pgSQL has room for one plugin. If a debugger or a profiler has taken it, this one joins the other. */
static void install_plugin(void) {
	if (!*plugin)
		*plugin = &own_plugin;
	if ((*plugin)->func_setup == on_function_setup)
		return;
	/* A plugin that came later may call this one, so joining it could make a loop. */
	if (hash_get_num_entries(functions) > 0) {
		is_spoiled = true;
		return;
	}
	next_setup = (*plugin)->func_setup;
	(*plugin)->func_setup = on_function_setup;
}

/* Runs before a statement calls the function. A copy that was not used meanwhile becomes valid again when its
 * circumstances return, so tenants with their own schemas don't replace each other's triggers. */
void expire_stale_copies(Oid id) {
	bool is_known;
	ListCell *cell;
	install_plugin();
	Function *function = hash_search(functions, &id, HASH_ENTER, &is_known);
	if (!is_known)
		*function = (Function) {.id = id};
	if (function->checked_in == THIS_TRANSACTION)
		return;
	function->schema = count_schema_changes();
	uint64 circumstances = hash_circumstances(function);
	function->checked_in = THIS_TRANSACTION;
	foreach (cell, function->copies) {
		Copy *copy = lfirst(cell);
		bool is_stale = copy->circumstances != circumstances;
		/* PL/pgSQL would never free a copy that it replaces while the copy runs. */
		if (is_stale == copy->is_expired || CACHE_ENTRY(copy->compiled)->use_count > 0)
			continue;
		/* Another xmin means that PL/pgSQL has compiled it again. */
		if (is_stale || CACHE_ENTRY(copy->compiled)->fn_xmin == InvalidTransactionId)
			CACHE_ENTRY(copy->compiled)->fn_xmin = is_stale ? InvalidTransactionId : copy->xmin;
		copy->is_expired = is_stale;
	}
}

/* A compilation that fails leaves a half-built copy. Before version 18 that has a valid xmin, so a caller that still
 * points to it would run it and crash. Each such failure ends in an abort, and this makes the copy invalid for good. */
static void on_abort(void) {
	HASH_SEQ_STATUS scan;
	ListCell *cell;
	if (objects_changed)
		note_schema_change(); /* The session's own temporary objects may be gone. */
	hash_seq_init(&scan, functions);
	for (Function *function; (function = hash_seq_search(&scan));)
		foreach (cell, function->copies) {
			Copy *copy = lfirst(cell);
			if (copy->is_expired && CACHE_ENTRY(copy->compiled)->fn_xmin != InvalidTransactionId) {
				CACHE_ENTRY(copy->compiled)->fn_xmin = InvalidTransactionId;
				copy->xmin = InvalidTransactionId;
			}
		}
}

static void on_transaction(XactEvent event, void *argument) {
	if (event == XACT_EVENT_ABORT)
		on_abort();
}

static void on_subtransaction(SubXactEvent event, SubTransactionId own, SubTransactionId parent, void *argument) {
	if (event == SUBXACT_EVENT_ABORT_SUB)
		on_abort();
}

/* From version 18 on, a function in SQL keeps its plans too. PostgreSQL renews them for all but the constants. */
void expire_stale_plans(void) {
	static uint64 planned_under = MIXED;
	static LocalTransactionId checked_in;
	if (PG_VERSION_NUM < 180000)
		return;
	uint64 constants = hash_constants();
	bool is_first = checked_in != THIS_TRANSACTION;
	if (is_first && planned_under != constants)
		ResetPlanCache();
	planned_under = is_first || planned_under == constants ? constants : MIXED;
	checked_in = THIS_TRANSACTION;
}

void watch_compiled_functions(void) {
	HASHCTL shape = {.keysize = sizeof(Oid), .entrysize = sizeof(Function)};
	functions = hash_create("flightmode functions", 16, &shape, HASH_ELEM | HASH_BLOBS);
	plugin = (PLpgSQL_plugin **) find_rendezvous_variable("PLpgSQL_plugin");
	RegisterXactCallback(on_transaction, NULL);
	RegisterSubXactCallback(on_subtransaction, NULL);
}
