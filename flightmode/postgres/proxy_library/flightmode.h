/* What the files of the proxy's library share. */
#include "postgres.h"
#include "access/genam.h"
#include "access/table.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/objectaccess.h"
#include "executor/executor.h"
#include "libpq/libpq.h"
#include "miscadmin.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc_tables.h"
#include "utils/syscache.h"

/* Stands in the WAL before a commit. It has no value of a user, because backups keep it. */
typedef struct {
	char session[16]; /* random; only the proxy knows it */
	uint64 number; /* counts the session's receipts */
	uint32 messages; /* how many messages of the answer the proxy can't make up */
	char tag[28]; /* the command tag, with the row count */
} Receipt;

#pragma GCC visibility push(hidden)
XLogRecPtr write_noop(void *data, int length);
const char *find_outcome(const char *question);
void watch_state(void);
void note_utility(Node *node, bool is_nested);
void report_state(void);
struct config_generic *find_setting(const char *name);
uint32 sum_rows(Oid catalog, Oid index, ScanKey two_keys, uint32 (*measure) (HeapTuple));
void watch_clients(void);
bool apply_own_set(VariableSetStmt *set, QueryCompletion *done);
bool is_set_by_client(struct config_generic *setting);
void on_new_client(void);
void find_cached_sequences(void);
void on_value_read(void);
extern bool listens;
#pragma GCC visibility pop
