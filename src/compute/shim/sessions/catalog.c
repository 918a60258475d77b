/*
 * Tells the connection pool when its cached logins and its idle sessions are out of date. The pool reads a small file
 * next to Postgres' socket, which all backends map (the format is in api/files/catalog-signals.ts).
 *
 * The version increases with each committed transaction that ran DDL, after other sessions can see the change and
 * before its client gets the result. A standby cannot tell DDL from other transactions, so it counts all of them.
 *
 * A statement that needs a database without other sessions claims that database. Postgres waits five seconds for such
 * sessions (CountOtherDBBackends in storage/ipc/procarray.c), and the pool closes its idle ones meanwhile.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#include "../pages/pages.h"
#include "../server.h"
#include "hooks.h"

#define CLAIMS 126

struct signals {
	_Atomic uint64_t version;
	_Atomic Oid claims[CLAIMS];
};

static struct signals *signals;
static ProcessUtility_hook_type next;
static void (*next_start)(void);
static void (*next_redo)(void *record);
static bool has_run_ddl;
static _Atomic Oid *own_claim;
static struct {
	int create_database, alter_database, drop_database, commit_prepared;
} tags;

static void release_claim(void)
{
	if (own_claim != NULL)
		atomic_store(own_claim, 0);
	own_claim = NULL;
}

static void claim(const char *name)
{
	Oid database = name == NULL ? 0 : get_database_oid(name, true);
	for (int i = 0; database != 0 && own_claim == NULL && i < CLAIMS; i++) {
		Oid none = 0;
		if (atomic_compare_exchange_strong(&signals->claims[i], &none, database))
			own_claim = &signals->claims[i];
	}
}

/* Returns the value of a DDL statement's option, or NULL if the option is missing or DEFAULT. */
static const char *option_of(const CreatedbStmt *statement, const char *name)
{
	for (int i = 0; statement->options != NULL && i < statement->options->length; i++) {
		DefElem *option = list_nth(statement->options, i);
		if (strcmp(option->defname, name) == 0 && option->arg != NULL)
			return defGetString(option);
	}
	return NULL;
}

static bool is_like(const void *statement, const char *example)
{
	return ((const Node *)parse_example(example))->type == ((const Node *)statement)->type;
}

/* Returns the database that must have no other sessions while the statement runs, as for DROP DATABASE, or NULL. */
static const char *needed_database(int tag, void *planned)
{
	if (tag != tags.create_database && tag != tags.alter_database && tag != tags.drop_database)
		return NULL;
	const CreatedbStmt *statement = utility_of(planned).statement;
	if (tag == tags.drop_database)
		return statement->dbname;
	if (tag == tags.create_database) {
		const char *template = option_of(statement, "template");
		return template == NULL ? "template1" : template;
	}
	if (is_like(statement, "ALTER DATABASE d RENAME TO e"))
		return ((const RenameStmt *)statement)->subname;
	if (is_like(statement, "ALTER DATABASE d SET TABLESPACE t") && option_of(statement, "tablespace") != NULL)
		return statement->dbname;
	return NULL;
}

static void on_release(int phase, bool is_commit, bool is_top_level, void *argument)
{
	(void)argument;
	if (!is_commit)
		release_claim();
	if (phase != AFTER_INVALIDATIONS || !is_top_level || !has_run_ddl)
		return;
	has_run_ddl = false;
	if (is_commit)
		atomic_fetch_add(&signals->version, 1);
}

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	if (signals == NULL) {
		next(planned, query, read_only, context, parameters, environment, receiver, completion);
		return;
	}
	if (tags.commit_prepared == 0) {
		RegisterResourceReleaseCallback(on_release, NULL);
		tags.create_database = GetCommandTagEnum("CREATE DATABASE");
		tags.alter_database = GetCommandTagEnum("ALTER DATABASE");
		tags.drop_database = GetCommandTagEnum("DROP DATABASE");
		tags.commit_prepared = GetCommandTagEnum("COMMIT PREPARED");
	}
	int tag = CreateCommandTag(planned);
	bool is_ddl = tag == tags.commit_prepared || GetCommandLogLevel(planned) == LOGSTMT_DDL;
	claim(needed_database(tag, planned));
	next(planned, query, read_only, context, parameters, environment, receiver, completion);
	release_claim();
	has_run_ddl |= is_ddl;
}

static void on_redo(void *record)
{
	next_redo(record);
	atomic_fetch_add(&signals->version, 1);
}

/*
 * Maps the file through which backends tell the connection pool about catalog changes. Without that file, the pool
 * caches no logins and closes idle sessions only after its timeout.
 */
static void on_start(void)
{
	if (next_start != NULL)
		next_start();
	/*
	 * After a backend crash, clear stale entries from the file that is shared with the connection pool. The entries
	 * name the databases that a statement such as DROP DATABASE is waiting to have to itself. The crash has ended those
	 * statements, but the file stays mapped when Postgres reinitializes.
	 */
	if (signals != NULL)
		memset(signals->claims, 0, sizeof signals->claims);
	if (signals != NULL || !IsPostmasterEnvironment || Unix_socket_directories[0] != '/')
		return;
	char path[PATH_MAX];
	int length = (int)strcspn(Unix_socket_directories, ",");
	snprintf(path, sizeof path, "%.*s/.s.PGSQL.%d.catalog", length, Unix_socket_directories, PostPortNumber);
	struct timespec now;
	clock_gettime(CLOCK_REALTIME, &now);
	struct signals first = {.version = (uint64_t)now.tv_sec * 1000000000 + (uint64_t)now.tv_nsec};
	real.unlink(path);
	int fd = real.open(path, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
	bool is_written = fd >= 0 && real.write(fd, &first, sizeof first) == sizeof first;
	void *mapped = is_written ? mmap(NULL, sizeof first, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0) : MAP_FAILED;
	if (mapped == MAP_FAILED) {
		shim_log("cannot create %s: %s", path, strerror(errno));
		real.unlink(path);
	} else {
		signals = mapped;
		next_redo = RmgrTable[RM_XACT_ID].rm_redo;
		RmgrTable[RM_XACT_ID].rm_redo = on_redo;
	}
	if (fd >= 0)
		real.close(fd);
}

/* Installs the hooks of catalog.c. Must be called after `owner_load`. */
void catalog_load(void)
{
	next = hook_utility(on_utility);
	if (next == NULL)
		return;
	next_start = shmem_startup_hook;
	shmem_startup_hook = on_start;
}
