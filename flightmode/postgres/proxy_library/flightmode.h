/* What the files of the proxy's library share. */
#include "postgres.h"
#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/objectaccess.h"
#include "executor/executor.h"
#include "libpq/libpq.h"
#include "miscadmin.h"
#include "tcop/utility.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc_tables.h"
#include "utils/hsearch.h"
#include "utils/syscache.h"

/* What a transaction has done besides reading. rust/pooler/src/replay/effects.rs has the same bits. */
enum {
	WROTE = 1,
	LOCKED = 2,
	OPENED_CURSOR = 4,
	ACTED_OUTSIDE = 8, /* It has reached something whose effect no rollback undoes. */
	OPTED_OUT = 16, /* A function has set flightmode.replay. */
	LEFT_STATE = 32, /* The session has new state. What a rollback would undo counts only from the commit. */
};

/* Stands in the WAL before a commit. It has no value of a user, because backups keep it. */
typedef struct {
	char session[16]; /* random; only the proxy knows it */
	uint64 number; /* counts the session's receipts */
	uint32 messages; /* how many messages of the answer the proxy can't make up */
	char tag[27]; /* the command tag, with the row count */
	uint8 effects;
} Receipt;

#define NAMES "flightmode.names"

/* The fields that a setting has only because of its type. */
#if PG_VERSION_NUM >= 190000
#define TYPED(setting, type) (&((struct config_generic *) (setting))->_##type)
#else
#define TYPED(setting, type) ((struct config_##type *) (setting))
#endif

#pragma GCC visibility push(hidden)
/* lookups.c */
struct config_generic *find_setting(const char *name);
struct config_generic **find_setting_slot(const char *name); /* before version 16 */
List *list_changed_settings(void);
uint32 sum_rows(Oid catalog, Oid index, ScanKey two_keys, uint32 (*measure) (HeapTuple));
bool is_clients_statement(const char *sql);
void watch_settings(void);

/* commit_outcome.c */
XLogRecPtr write_noop(void *data, int length);
const char *find_outcome(const char *question);

/* commit_wait.c */
extern Receipt receipt;
void begin_commit(void);
void write_early_receipt(void);
void report_wal(void);
void watch_commits(void);

/* effects.c */
void note_effect(int effect);
void note_outside_write(void);
void note_plan(QueryDesc *query);
void note_plan_end(QueryDesc *query);
void note_utility_effects(Node *node, ProcessUtilityContext context);
void note_bulk_write(Node *node);
void note_creation(void);
int close_effects(void);
void report_effects(char type, const char *body);
void guard_rerun(int requests);
void check_rerun(void);
extern bool may_have_set, uses_wrapper;

/* session_state.c */
void note_utility_state(Node *node, bool is_nested);
void note_opaque_state(void);
void report_state(void);
void watch_state(void);
extern bool must_look, objects_changed, is_spoiled, listens;
extern int reported_settings;

/* startup_values.c */
bool apply_own_set(VariableSetStmt *set, QueryCompletion *done, char **changed_name);
void restore_startup_values(bool is_local);
void redirect_set_config(QueryDesc *query);
void check_startup_values(void);
void define_startup_values(void);
extern bool calls_set_config, is_own_set;

/* custom_names.c */
void note_own_set(const char *name, bool is_new);
bool try_set_names(const char *setting_name, char *value);
void remove_foreign_placeholders(void);
const char *list_custom_names(void);
void define_names(void);

/* client_change.c */
void on_new_client(void);
void note_immutable_call(void);
void find_cached_sequences(void);
void on_value_read(void);
void note_setval(void);
void watch_clients(void);
extern bool has_frozen_time, reads_setting;

/* schema_changes.c */
void note_schema_change(void);
uint32 count_schema_changes(void);
void watch_schema(void);

/* compiled_functions.c */
void expire_stale_copies(Oid function);
void expire_stale_plans(void);
void watch_compiled_functions(void);

/* called_functions.c */
void run_other_access_hooks(Oid function);
void forget_replaced_functions(void);
void watch_calls(void);
extern bool has_stale_expressions;

/* baseline.c */
void check_role(void);
void define_baseline(void);
#pragma GCC visibility pop
