/*
 * Makes a commit with `synchronous_commit = local` wait for the quorum. That level promises that the commit survives a
 * crash, but a compute whose commits use the safekeepers does not keep its own WAL.
 *
 * The shim raises the level only while the transaction ends, so the session still sees its own value.
 */
#include <string.h>

#include "../privileges/privileges.h"
#include "../server.h"
#include "wal.h"

static bool is_raised;
static ProcessUtility_hook_type next_utility;
static shmem_startup_hook_type next_start;

static void set_level(int level)
{
	synchronous_commit = level;
	assign_synchronous_commit(level, NULL);
}

/* Autovacuum chooses `local` itself, so that it can work without a standby. */
static void raise_level(void)
{
	if (synchronous_commit != SYNCHRONOUS_COMMIT_LOCAL_FLUSH ||
	    strcmp(GetBackendTypeDesc(MyBackendType), AUTOVACUUM_WORKER) == 0)
		return;
	set_level(SYNCHRONOUS_COMMIT_REMOTE_FLUSH);
	is_raised = true;
}

/* The events below XACT_EVENT_PRE_COMMIT end a transaction. They precede the reset of its settings. */
static void on_transaction(int event, void *argument)
{
	(void)argument;
	if (event == XACT_EVENT_PRE_COMMIT || event == XACT_EVENT_PRE_PREPARE) {
		raise_level();
	} else if (event < XACT_EVENT_PRE_COMMIT && is_raised) {
		set_level(SYNCHRONOUS_COMMIT_LOCAL_FLUSH);
		is_raised = false;
	}
}

/* These two statements wait for their record before their own transaction ends. */
static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	if (synchronous_commit == SYNCHRONOUS_COMMIT_LOCAL_FLUSH && !IsTransactionBlock()) {
		const char *tag = GetCommandTagName(CreateCommandTag(planned));
		if (strcmp(tag, "COMMIT PREPARED") == 0 || strcmp(tag, "ROLLBACK PREPARED") == 0)
			raise_level();
	}
	next_utility(planned, query, read_only, context, parameters, environment, receiver, completion);
}

/* Registers the callback in the postmaster, so that background workers have it too. */
static void on_start(void)
{
	next_start();
	RegisterXactCallback(on_transaction, NULL);
}

void local_commit_load(void)
{
	if (config.own_wal || (next_utility = hook_utility(on_utility)) == NULL)
		return;
	next_start = shmem_startup_hook;
	shmem_startup_hook = on_start;
}
