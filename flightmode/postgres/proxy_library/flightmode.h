/* What the files of the proxy's library share. */
#include "postgres.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "libpq/libpq.h"
#include "miscadmin.h"
#include "utils/builtins.h"
#include "utils/guc.h"

/* Stands in the WAL before a commit. It has no value of a user, because backups keep it. */
typedef struct
{
	char		session[16];	/* random; only the proxy knows it */
	uint64		number;			/* counts the session's receipts */
	uint32		messages;		/* how many messages of the answer the proxy can't make up */
	char		tag[28];		/* the command tag, with the row count */
} Receipt;

#pragma GCC visibility push(hidden)
XLogRecPtr	write_noop(void *data, int length);
const char *find_outcome(const char *question);
void		watch_state(void);
void		note_utility(Node *node, bool is_nested);
void		report_state(void);
#pragma GCC visibility pop
