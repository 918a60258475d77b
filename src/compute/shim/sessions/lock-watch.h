/* Observes every table lock of this backend (lock-watch.c). */
#ifndef STRATA_LOCK_WATCH_H
#define STRATA_LOCK_WATCH_H

#include "../server.h"

/*
 * Both callbacks run inside Postgres' lock manager, and only for relations that users created. They must not take a
 * lock or read the catalogs.
 */
struct lock_watcher {
	/* Called before a lock of any mode is requested, checked or released. */
	void (*on_use)(Oid relation, int mode);
	/* Called after a lock that blocks reads or writes was requested or released at `time_us`. */
	void (*on_change)(Oid relation, int mode, bool is_held, int64_t time_us, int64_t waited_us);
};

void lock_watch_start(struct lock_watcher watcher);
/* Reports the most recent lock request or release now. It would otherwise be reported at the next lock operation. */
void lock_watch_flush(void);

#endif
