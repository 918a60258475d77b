/*
 * Keeps other sessions from changing what the names in an extension's script resolve to. Without that, the check of
 * extension-script.c could be outdated before the script ends.
 *
 * Postgres releases its locks on catalogs before a commit, so they cannot serve. Instead, a statement that runs a
 * script holds a lock on a database object that does not exist. A transaction that has changed schemas, types,
 * operators or domain constraints needs a conflicting lock to commit. An open transaction therefore does not delay a
 * script, unless it is prepared.
 */
#include <string.h>

#include "../server.h"
#include "privileges.h"

#define LOCK_OBJECT ExtensionRelationId, 0, 0

/* Also finds the rows of transactions that began later, which is safe. Other sessions cannot use temporary tables. */
static const char find_own_change[] =
    "SELECT 1 FROM pg_namespace WHERE age(xmin) <= 0 AND NOT starts_with(nspname, 'pg_')"
    " UNION ALL SELECT 1 FROM pg_type WHERE age(xmin) <= 0 AND typnamespace <> pg_my_temp_schema()"
    " UNION ALL SELECT 1 FROM pg_operator WHERE age(xmin) <= 0"
    " UNION ALL SELECT 1 FROM pg_extension WHERE age(xmin) <= 0"
    " UNION ALL SELECT 1 FROM pg_constraint WHERE age(xmin) <= 0 AND contypid <> 0 LIMIT 1";

/* Sleeps for 50 ms if a prepared transaction has the lock, and otherwise returns no row. */
static const char await_prepared[] = "SELECT pg_sleep(0.05) FROM pg_locks WHERE pid IS NULL AND database = %u"
                                     " AND classid = 'pg_extension'::regclass AND objid = 0 LIMIT 1";
#define PREPARED_WAITS_MAX 100

void extension_lock_catalogs(const char *name)
{
	/* A transaction that has created or updated this extension must commit first, or each would wait for the other. */
	uint32_t key = hash_bytes((const unsigned char *)name, (int)strlen(name)) ^ MyDatabaseId;
	LockSharedObject(ExtensionRelationId, key, 0, ExclusiveLock);
	/* A request in the lock's queue would delay other commits for as long as the transaction stays prepared. */
	for (int count = 0; query_catalogs(psprintf(await_prepared, MyDatabaseId)).first != NULL; count++)
		if (count == PREPARED_WAITS_MAX)
			raise_error(ERROR, ERRCODE_LOCK_NOT_AVAILABLE,
			            "cannot run the script of an extension while a prepared transaction has schema changes: "
			            "find it in pg_prepared_xacts, and commit it or roll it back");
	LockDatabaseObject(LOCK_OBJECT, ShareLock);
}

void extension_unlock_catalogs(void) { UnlockDatabaseObject(LOCK_OBJECT, ShareLock); }

void extension_lock_commit(int event)
{
	if ((event != XACT_EVENT_PRE_COMMIT && event != XACT_EVENT_PRE_PREPARE) || GetTopTransactionIdIfAny() == 0)
		return;
	void *messages;
	bool invalidates_file;
	if (xactGetCommittedInvalidationMessages(&messages, &invalidates_file) == 0)
		return;
	/* A prepared transaction keeps its lock for long, so it must not take one that it does not need. */
	if (event == XACT_EVENT_PRE_COMMIT && ConditionalLockDatabaseObject != NULL &&
	    ConditionalLockDatabaseObject(LOCK_OBJECT, RowExclusiveLock))
		return;
	if (query_latest_catalogs(find_own_change).first != NULL)
		LockDatabaseObject(LOCK_OBJECT, RowExclusiveLock);
}

static void on_transaction(int event, void *argument)
{
	(void)argument;
	extension_lock_commit(event);
}

void extension_lock_install(void) { RegisterXactCallback(on_transaction, NULL); }
