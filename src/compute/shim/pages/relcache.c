/*
 * What a backend knows of the system catalogs at its start, it reads from pg_internal.init, and whoever changes that removes the file (utils/cache/relcache.c). Each start of
 * Postgres removes it as well, which is needed only when WAL is replayed (StartupXLOG in access/transam/xlog.c), and the first client waits until it is made again: a tenth of a wake.
 *
 * A directory that has the file at a start is a cache that a clean shutdown of the same version has left (cache.ts). There it stays.
 */
#include <string.h>

#include "../server.h"
#include "../shim.h"

#define INIT_FILE "/pg_internal.init"

bool relcache_stays(const char *path)
{
	/* Who removes it for a change is in a database, or replays, and holds a lock. */
	if (!config.active || &InRecovery == NULL || InRecovery || MyDatabaseId != 0 || InterruptHoldoffCount > 0)
		return false;
	const char *name = strrchr(path, '/');
	return name != NULL && strcmp(name, INIT_FILE) == 0;
}
