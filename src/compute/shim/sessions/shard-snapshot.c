/*
 * Lets the steps of one statement share a snapshot (proxy/router/scatter/snapshot.ts). At READ COMMITTED, each step
 * would otherwise take its own. A step that waits for a row still continues with the row's new version.
 *
 * The payload of the router's SNAPSHOT message is one action. These apply to the next query of the exchange:
 *
 *   HOLD     Keeps the query's snapshot, and ends the pause of commits.
 *   USE      Runs the query with the kept snapshot. Its triggers and volatile functions take their own, as usual.
 *   CHECK    Raises a serialization failure if a transaction has committed since the query's snapshot.
 *
 * These apply at once:
 *
 *   PAUSE    Makes other backends wait before they commit a write, for at most PAUSE_US.
 *   RELEASE  Drops the kept snapshot, and ends the pause.
 */
#define _GNU_SOURCE
#include <stdatomic.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#include "../privileges/privileges.h"
#include "hooks.h"
#include "session.h"

/* Longer than the router's LOCK_MS_MAX, after which the router no longer relies on the pause. */
#define PAUSE_US 300000
/* Routers pause commits one at a time. The other entries are for routers that have stalled. */
#define PAUSES_MAX 8
#define POLL_US 100

enum action { NONE, HOLD, USE, CHECK, PAUSE, RELEASE };

/* The deadline of each pause, or 0. All backends share the array. */
static _Atomic int64_t *pauses;
static _Atomic int64_t *own_pause;
static int64_t own_deadline;
static enum action pending;
static SnapshotData *held;
static ExecutorStart_hook_type next_executor;

static int64_t monotonic_us(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static void resume_commits(void)
{
	if (own_pause != NULL)
		atomic_compare_exchange_strong(own_pause, &own_deadline, 0);
	own_pause = NULL;
}

static void pause_commits(void)
{
	resume_commits();
	for (int i = 0; own_pause == NULL; i = (i + 1) % PAUSES_MAX) {
		int64_t deadline = atomic_load(&pauses[i]), now = monotonic_us();
		own_deadline = now + PAUSE_US;
		if (deadline <= now && atomic_compare_exchange_strong(&pauses[i], &deadline, own_deadline))
			own_pause = &pauses[i];
		else
			usleep(POLL_US);
	}
}

/* Waits at most once for each entry, so that a series of pauses cannot starve a commit. */
static void wait_for_pauses(void)
{
	for (int i = 0; i < PAUSES_MAX; i++) {
		int64_t deadline = atomic_load(&pauses[i]);
		while (deadline != 0 && atomic_load(&pauses[i]) == deadline && monotonic_us() < deadline)
			usleep(POLL_US);
	}
}

static void drop_snapshot(void)
{
	if (held != NULL)
		UnregisterSnapshotFromOwner(held, TopTransactionResourceOwner);
	held = NULL;
}

/* A pause outlasts a rollback, because the router restarts a REPEATABLE READ transaction to renew its snapshot. */
static void on_transaction(int event, void *argument)
{
	(void)argument;
	drop_snapshot();
	extension_lock_commit(event);
	if (event == XACT_EVENT_PRE_COMMIT && GetTopTransactionIdIfAny() != 0)
		wait_for_pauses();
}

static void check_is_current(SnapshotData *snapshot)
{
	for (uint32_t xid = GetLatestSnapshot()->xmax; xid-- != snapshot->xmin;)
		if (xid >= FirstNormalTransactionId && XidInMVCCSnapshot(xid, snapshot) && TransactionIdDidCommit(xid))
			raise_error(ERROR, ERRCODE_T_R_SERIALIZATION_FAILURE, "the transaction's snapshot is outdated");
}

/* Also replaces the active snapshot, which stable functions and parallel workers use. */
static void use_held(SnapshotData **snapshot)
{
	if (held == NULL)
		raise_error(ERROR, ERRCODE_INTERNAL_ERROR, "the statement has no snapshot on this shard");
	PopActiveSnapshot();
	PushCopiedSnapshot(held);
	UnregisterSnapshot(*snapshot);
	*snapshot = RegisterSnapshot(GetActiveSnapshot());
}

/* A function that is evaluated during planning can start its queries before the router's query starts. */
static bool is_of_router(void *query)
{
	const char *text = *QueryDesc_sourceText(query);
	return text != NULL && debug_query_string != NULL && strcmp(text, debug_query_string) == 0;
}

static void on_executor(void *query, int flags)
{
	if (pending != NONE && is_of_router(query)) {
		SnapshotData **snapshot = QueryDesc_snapshot(query);
		if (pending == USE) {
			use_held(snapshot);
		} else if (pending == CHECK) {
			check_is_current(*snapshot);
		} else {
			drop_snapshot();
			/* With this owner, the snapshot outlasts the rollback of a savepoint. */
			held = RegisterSnapshotOnOwner(*snapshot, TopTransactionResourceOwner);
			resume_commits();
		}
		pending = NONE;
	}
	next_executor(query, flags);
}

void snapshot_receive(const char *payload)
{
	if (payload[0] == PAUSE) {
		pause_commits();
	} else if (payload[0] == RELEASE) {
		drop_snapshot();
		resume_commits();
	} else {
		pending = (enum action)payload[0];
	}
}

void snapshot_end_exchange(void) { pending = NONE; }

void snapshot_open(void)
{
	next_executor = ExecutorStart_hook != NULL ? ExecutorStart_hook : standard_ExecutorStart;
	ExecutorStart_hook = on_executor;
	RegisterXactCallback(on_transaction, NULL);
}

void snapshot_load(void)
{
	pauses = mmap(NULL, PAUSES_MAX * sizeof *pauses, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	if (pauses == MAP_FAILED) {
		shim_log("cannot allocate the shared memory of a shard");
		_exit(1);
	}
}
