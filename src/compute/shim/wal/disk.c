/*
 * Rejects writes with SQLSTATE 53100 while the disk is nearly full. Without this, Postgres would panic when it cannot
 * write WAL, or a commit would wait for safekeepers that have no space. The limits are those of
 * base/disk/disk-space.ts. Three places can fail safely, because nothing is committed yet:
 *
 * - the start of INSERT, UPDATE, DELETE and MERGE;
 * - the extension of a relation or temporary file, which stops a statement that is already running;
 * - the last step before the commit record of any other transaction that has an ID.
 *
 * Commands on databases and subscriptions have effects that a rollback does not undo: they remove or copy files, or
 * change a slot on the publisher. They are checked before they start, and not again at their commit.
 *
 * Until the disk is exhausted, a transaction that removes relation files can commit, and so can the platform's own
 * transactions. Only processes that run statements are affected: the checkpointer and WAL replay are not.
 *
 * The agent can also limit the writes of one compute, through the file that STRATA_WRITE_LIMIT names
 * (process/write-limit.ts). The same places then fail with the file's message, and so do queries that change or lock
 * rows. A limit that protects the disk also stops the sessions' log messages. A quota does not, and allows the
 * temporary files of queries. Both allow the shard router's bookkeeping, which every DROP needs. That does not entitle
 * its transaction to commit.
 *
 * The agent's limit also applies to background workers that have a user's role, even if they run no statements. The
 * workers of a subscription are terminated instead of getting an error, which a trigger could catch and
 * disable_on_error would act on. Postgres restarts them every few seconds, and they exit again before they write or
 * connect. The publisher resends what they have not committed. A small transaction in progress may finish, because a
 * table's synchronization cannot resume if it ends between dropping its slot and committing.
 *
 * Those checks still let a client write WAL at a quota, for example by repeating TRUNCATE or by rolling back. The
 * compute's sessions therefore share an allowance of WAL, which ends with the quota or the compute. Once it is spent,
 * their transactions are read-only. Only transactions with an ID count, because reads write WAL too, to prune pages.
 *
 * CREATE DATABASE with STRATEGY FILE_COPY makes the pageserver store a whole database for one small WAL record, some
 * time after the command has ended. No limit could stop that. The command therefore runs with WAL_LOG, unless the file
 * that STRATA_FILE_COPY names exists.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "../pages/pages.h"
#include "../server.h"
#include "../sessions/hooks.h"
#include "wal.h"

#define MAX_REQUIRED_BYTES (256ull << 20)
#define MAX_REQUIRED_INODES 1000
#define SHORT_FACTOR 2
#define CHECK_INTERVAL_MS 10
/*
 * Relation files up to this size may still be extended on a nearly full disk, because TRUNCATE writes the first pages
 * of new indexes.
 */
#define SMALL_FILE_BYTES (64 << 10)
/* Enough to drop several thousand tables. */
#define WAL_ALLOWANCE_BYTES (32 << 20)
/* More than a subscription's worker writes to change the state of a table. */
#define SMALL_TRANSACTION_BYTES (256 << 10)
#define SPENT_HINT                                                                                            \
	"DROP and TRUNCATE fail too, because the compute has written too much WAL at the quota. Reset or delete " \
	"the branch, restart its endpoint, or have the quota raised."
#define FULL_HINT \
	"Free some space, or delete unused branches with \"strata branches delete --now\". Writes resume automatically."

/* SHORT matters only to the agent's limit. LIMITED means that this limit applies, and that the disk is not full. */
enum level { OK, SHORT, LIMITED, LOW, EXHAUSTED };

/* The platform's data directory, which can be on another file system than the compute's. */
static char storage_dir[PATH_MAX];
static ExecutorStart_hook_type next_start;
static ProcessUtility_hook_type next_utility;
static shmem_startup_hook_type next_startup;
static bool runs_statements;
/* True in a background worker whose role is not the bootstrap superuser. */
static bool is_users_worker;
static bool is_terminated;
/* The WAL that this worker had written when its last transaction ended. */
static uint64_t finished_wal_bytes;
/*
 * True if the current transaction has done something that a rollback does not undo, such as DROP DATABASE. Its commit
 * is then allowed even on a full disk.
 */
static bool must_commit;
/* True if the current transaction has run a DROP command, which the agent's limit allows. */
static bool has_dropped;
/* True during DROP INDEX, which commits several times if it is concurrent. */
static bool is_dropping_index;
/* True during VACUUM. VACUUM FULL removes relation files too, but only after it has copied them. */
static bool is_vacuuming;
/* True in the transaction of CREATE DATABASE. */
static bool is_creating_database;
static char limit_path[PATH_MAX], file_copy_path[PATH_MAX];
/* The lines of the agent's limit. The message is NULL if the limit did not apply at the last check. */
static char limit_text[2048], *limit_message, *limit_hint;
static bool limit_is_quota;
/* True if the agent's limit has failed a write, and Postgres has yet to report the error. */
static bool has_limited_write;
/* The part of the WAL allowance that is spent, in shared memory. */
static _Atomic uint64_t *spent_bytes;
/* The level counts as OK until this time. It is in shared memory, so that one check serves all sessions. */
static _Atomic int64_t *ok_until_ms;
/*
 * A transaction that began before the quota has an allowance of its own. Otherwise the large write that reaches the
 * quota would leave nothing for DROP.
 */
static bool predates_quota;
static uint64_t own_spent_bytes;
/* True if the spent allowance has made the current transaction read-only. */
static bool is_made_read_only;
static object_access_hook_type next_access;

static enum level level_for(uint64_t free, uint64_t total, uint64_t most)
{
	uint64_t required = total / 10 < most ? total / 10 : most;
	if (free >= SHORT_FACTOR * required)
		return OK;
	return free >= required ? SHORT : 2 * free >= required ? LOW : EXHAUSTED;
}

static enum level worse(enum level a, enum level b) { return a > b ? a : b; }

static enum level level_of(const char *path)
{
	struct statvfs disk;
	if (statvfs(path, &disk) != 0)
		return OK;
	return worse(
	    level_for((uint64_t)disk.f_bavail * disk.f_frsize, (uint64_t)disk.f_blocks * disk.f_frsize, MAX_REQUIRED_BYTES),
	    level_for(disk.f_ffree, disk.f_files, MAX_REQUIRED_INODES));
}

/* Reads the agent's limits, and returns whether one applies to a disk at this level. The first such limit counts. */
static bool read_limit(enum level disk)
{
	limit_message = NULL;
	int fd = limit_path[0] == '\0' ? -1 : real.open(limit_path, O_RDONLY | O_CLOEXEC);
	if (fd < 0)
		return false;
	ssize_t length = real.read(fd, limit_text, sizeof limit_text - 1);
	real.close(fd);
	limit_text[length > 0 ? length : 0] = '\0';
	for (char *rest = limit_text; rest != NULL && limit_message == NULL;) {
		char *when = strsep(&rest, "\n"), *message = strsep(&rest, "\n");
		limit_hint = strsep(&rest, "\n");
		limit_is_quota = strcmp(when, "quota") == 0;
		if (limit_hint != NULL && (disk != OK || strcmp(when, "short") != 0))
			limit_message = message;
	}
	return limit_message != NULL;
}

/*
 * Returns the level of the compute's disk or the platform's disk, whichever is worse, but never SHORT. Only OK is
 * cached, so that writes resume as soon as space is freed.
 */
static enum level level(void)
{
	int64_t now = now_ms();
	if (now < *ok_until_ms)
		return OK;
	int error = errno;
	enum level found = worse(level_of(config.data_dir), level_of(storage_dir));
	bool is_limited = read_limit(found);
	if (found < LOW)
		found = is_limited ? LIMITED : OK;
	errno = error;
	if (found == OK)
		*ok_until_ms = now + CHECK_INTERVAL_MS;
	return found;
}

static bool is_quota(enum level found) { return found == LIMITED && limit_is_quota; }

static bool is_subscriber(void) { return is_users_worker && IsLogicalWorker(); }

/* Whether the agent's limit applies at this level, even if the disk is full as well. */
static bool has_limit(enum level found) { return found == LIMITED || (found != OK && limit_message != NULL); }

static bool is_limited_worker(void) { return is_users_worker && has_limit(level()); }

static bool is_client_at_quota(enum level found)
{
	return is_quota(found) && GetSessionUserId() != BOOTSTRAP_SUPERUSERID && !is_subscriber();
}

/* The process exits at its next check for interrupts, so this is safe anywhere. */
static void terminate(void)
{
	is_terminated = true;
	raise(SIGTERM);
}

void disk_check_subscriber(void)
{
	if (is_subscriber() && has_limit(level()) &&
	    (!IsTransactionState() || pgWalUsage.wal_bytes - finished_wal_bytes > SMALL_TRANSACTION_BYTES))
		terminate();
}

static void reject_unless_allowed(bool frees_space)
{
	enum level found = level();
	if (found == OK || proc_exit_inprogress || (found == LIMITED && shard_is_bookkeeping()))
		return;
	if (is_subscriber() && has_limit(found))
		return;
	if (found != EXHAUSTED && (GetSessionUserId() == BOOTSTRAP_SUPERUSERID || frees_space))
		return;
	if (errstart(ERROR, NULL)) {
		errcode(ERRCODE_DISK_FULL);
		errmsg("%s", found == LIMITED ? limit_message : "cannot write because the disk is full");
		errhint("%s", found == LIMITED ? limit_hint : FULL_HINT);
		errfinish(__FILE__, __LINE__, __func__);
	}
}

/* Rejects pg_logical_emit_message(), because it writes WAL without an ID, and even in a read-only transaction. */
static void on_access(int access, Oid catalog, Oid object, int part, void *argument)
{
	if (access == OAT_FUNCTION_EXECUTE && (object == EMIT_TEXT_MESSAGE || object == EMIT_BYTEA_MESSAGE))
		reject_unless_allowed(false);
	if (next_access != NULL)
		next_access(access, catalog, object, part, argument);
}

/* Charges the WAL that this process has written since the last call. Returns true if the allowance is spent. */
static bool charge_wal(void)
{
	static uint64_t charged_bytes;
	uint64_t bytes = pgWalUsage.wal_bytes - charged_bytes;
	charged_bytes += bytes;
	enum level found = level();
	if (found == OK && *spent_bytes != 0)
		*spent_bytes = 0;
	if (!is_client_at_quota(found)) {
		predates_quota = true;
		return false;
	}
	if (GetTopTransactionIdIfAny() != 0 && predates_quota)
		own_spent_bytes += bytes;
	else if (GetTopTransactionIdIfAny() != 0)
		*spent_bytes += bytes;
	return *spent_bytes + own_spent_bytes >= WAL_ALLOWANCE_BYTES;
}

/* Never raises an error, so it is safe while Postgres writes WAL. */
static void enforce_allowance(void)
{
	disk_check_subscriber();
	if (!charge_wal() || XactReadOnly)
		return;
	XactReadOnly = is_made_read_only = true;
	/* This command extends each file before it copies the pages, so only a cancel stops it within a large table. */
	if (is_creating_database)
		raise(SIGINT);
}

/* The end of a subtransaction restores XactReadOnly, so each new one must be checked. */
static void on_subtransaction(int event, uint32_t id, uint32_t parent, void *argument)
{
	(void)event, (void)id, (void)parent, (void)argument;
	is_dropping_index = false;
	enforce_allowance();
}

static void on_transaction(int event, void *argument)
{
	(void)argument;
	void *relations;
	if (event == XACT_EVENT_ABORT)
		is_dropping_index = false;
	has_dropped |= is_dropping_index;
	if (event < XACT_EVENT_PRE_COMMIT) {
		charge_wal();
		must_commit = has_dropped = has_limited_write = predates_quota = is_made_read_only = is_creating_database =
		    false;
		own_spent_bytes = 0;
	}
	if (event != XACT_EVENT_PRE_COMMIT && event != XACT_EVENT_PRE_PREPARE)
		return;
	if (must_commit || GetTopTransactionIdIfAny() == 0 || level() == OK)
		return;
	bool removes_files = smgrGetPendingDeletes(true, &relations) > 0;
	reject_unless_allowed(level() == LIMITED ? has_dropped || (removes_files && !is_vacuuming) : removes_files);
}

/* Runs in every process. A worker's first transaction is the one that sets its role. */
static void on_any_transaction(int event, void *argument)
{
	(void)argument;
	static bool is_classified;
	if (!is_classified && event == XACT_EVENT_COMMIT) {
		is_classified = true;
		is_users_worker = strcmp(GetBackendTypeDesc(MyBackendType), BACKGROUND_WORKER) == 0 &&
		                  GetSessionUserId() != BOOTSTRAP_SUPERUSERID;
	}
	if (!is_users_worker)
		return;
	if (event < XACT_EVENT_PRE_COMMIT) {
		finished_wal_bytes = pgWalUsage.wal_bytes;
		disk_check_subscriber();
	}
	bool commits = event == XACT_EVENT_PRE_COMMIT || event == XACT_EVENT_PRE_PREPARE;
	if (commits && !runs_statements && GetTopTransactionIdIfAny() != 0 && is_limited_worker())
		reject_unless_allowed(false);
}

static void on_startup(void)
{
	if (next_startup != NULL)
		next_startup();
	/* This hook runs again after a crash. */
	static bool is_registered;
	if (!is_registered)
		RegisterXactCallback(on_any_transaction, NULL);
	is_registered = true;
}

static void note_statement(void)
{
	if (!runs_statements) {
		RegisterXactCallback(on_transaction, NULL);
		RegisterSubXactCallback(on_subtransaction, NULL);
	}
	runs_statements = true;
	enforce_allowance();
	/* The hook is avoided before a quota, because it makes Postgres recompute the search path on every use. */
	static bool is_hooked;
	if (!is_hooked && is_client_at_quota(level())) {
		next_access = object_access_hook;
		object_access_hook = on_access;
		is_hooked = true;
	}
}

static void on_executor_start(void *query, int flags)
{
	note_statement();
	/* A query that changes or locks rows would fail at its commit, but only after it has written its WAL. */
	bool writes = ((const QueryDesc *)query)->operation != CMD_SELECT ||
	              (!CommandIsReadOnly(*QueryDesc_plannedstmt(query)) && level() == LIMITED);
	if (writes && (flags & EXEC_FLAG_EXPLAIN_ONLY) == 0)
		reject_unless_allowed(false);
	next_start(query, flags);
}

/*
 * Returns true for a utility command that adds or rewrites data. The data may fit into small files or free space, so no
 * extension would stop a transaction that repeats such a command without end.
 */
static bool adds_data(const char *command, void *planned)
{
	if (strcmp(command, "COPY") == 0 || strcmp(command, "EXPLAIN") == 0)
		return GetCommandLogLevel(planned) != LOGSTMT_ALL;
	if (strncmp(command, "DROP ", 5) == 0 || strcmp(command, "PREPARE") == 0 || strcmp(command, "EXECUTE") == 0)
		return false;
	return strcmp(command, "REINDEX") == 0 || GetCommandLogLevel(planned) == LOGSTMT_DDL;
}

/* Replaces STRATEGY FILE_COPY with WAL_LOG, unless the agent allows file copies. */
static void limit_strategy(const CreatedbStmt *statement)
{
	if (file_copy_path[0] == '\0' || access(file_copy_path, F_OK) == 0)
		return;
	for (int i = 0; statement->options != NULL && i < statement->options->length; i++) {
		DefElem *option = list_nth(statement->options, i);
		/* The argument is a number or a String. A constant outlives the statement, even if that is cached. */
		if (strcmp(option->defname, "strategy") == 0 && option->arg != NULL &&
		    pg_strcasecmp(defGetString(option), "file_copy") == 0)
			((String *)option->arg)->sval = "wal_log";
	}
}

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	note_statement();
	const char *command = GetCommandTagName(CreateCommandTag(planned));
	bool drops_database = strcmp(command, "DROP DATABASE") == 0;
	is_creating_database = strcmp(command, "CREATE DATABASE") == 0;
	bool is_irreversible = drops_database || is_creating_database || strstr(command, " SUBSCRIPTION") != NULL;
	/* A subscription may have to be altered before it can be dropped. */
	bool ends_subscription = strcmp(command, "DROP SUBSCRIPTION") == 0 || strcmp(command, "ALTER SUBSCRIPTION") == 0;
	if (is_irreversible)
		reject_unless_allowed(drops_database || (ends_subscription && level() == LIMITED));
	else if (adds_data(command, planned) && level() == LIMITED)
		reject_unless_allowed(false);
	if (is_creating_database)
		limit_strategy(utility_of(planned).statement);
	is_vacuuming = strcmp(command, "VACUUM") == 0;
	/* Postgres allows these in a read-only transaction. */
	if ((is_vacuuming || strcmp(command, "ANALYZE") == 0) && charge_wal())
		reject_unless_allowed(false);
	is_dropping_index = strcmp(command, "DROP INDEX") == 0;
	next_utility(planned, query, read_only, context, parameters, environment, receiver, completion);
	is_vacuuming = is_dropping_index = false;
	must_commit |= is_irreversible;
	has_dropped |= strncmp(command, "DROP ", 5) == 0;
}

/* Returns whether the descriptor's file is below `directory`, a path in the data directory such as "/base/". */
static bool is_below(int fd, const char *directory)
{
	char link[40], path[PATH_MAX];
	snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
	ssize_t length = readlink(link, path, sizeof path - 1);
	size_t prefix = strlen(config.data_dir_real), rest = strlen(directory);
	return length > (ssize_t)(prefix + rest) && memcmp(path, config.data_dir_real, prefix) == 0 &&
	       memcmp(path + prefix, directory, rest) == 0;
}

bool disk_may_write(int fd, off_t offset)
{
	struct stat status;
	enum level found = offset >= SMALL_FILE_BYTES && (runs_statements || is_limited_worker()) ? level() : OK;
	if (found == OK)
		return true;
	/* A statement that writes much WAL gets here, because it must write the WAL buffers itself. */
	enforce_allowance();
	if (fstat(fd, &status) != 0 || offset < status.st_size || !is_below(fd, "/base/"))
		return true;
	if ((found == LIMITED && shard_is_bookkeeping()) || (is_quota(found) && is_below(fd, "/base/pgsql_tmp/")))
		return true;
	if (is_subscriber() && has_limit(found)) {
		terminate();
		return true;
	}
	has_limited_write = found == LIMITED;
	errno = ENOSPC;
	return false;
}

void disk_on_report(ErrorData *error)
{
	if (is_terminated && error->elevel == FATAL) {
		/* In some releases, a parallel apply worker's abort would otherwise mark its transaction as applied. */
		if (&replorigin_session_origin != NULL)
			replorigin_session_origin = 0;
		if (limit_message != NULL) {
			error->message = MemoryContextStrdup(ErrorContext, limit_message);
			error->hint = MemoryContextStrdup(ErrorContext, limit_hint);
		}
	}
	if (is_creating_database && is_made_read_only && error->sqlerrcode == ERRCODE_QUERY_CANCELED) {
		error->sqlerrcode = ERRCODE_DISK_FULL;
		has_limited_write = true;
	}
	if (has_limited_write && limit_message != NULL && error->sqlerrcode == ERRCODE_DISK_FULL) {
		error->message = MemoryContextStrdup(ErrorContext, limit_message);
		error->hint = MemoryContextStrdup(ErrorContext, limit_hint);
		has_limited_write = false;
	}
	if (is_made_read_only && limit_message != NULL && error->sqlerrcode == ERRCODE_READ_ONLY_SQL_TRANSACTION) {
		error->sqlerrcode = ERRCODE_DISK_FULL;
		error->message = MemoryContextStrdup(ErrorContext, limit_message);
		error->hint = MemoryContextStrdup(ErrorContext, SPENT_HINT);
	}
	bool is_session = runs_statements || MyProcPort != NULL;
	if (limit_path[0] == '\0' || !is_session || error->elevel > FATAL || level() == OK || limit_message == NULL)
		return;
	if (limit_is_quota)
		return;
	static int64_t logged_ms;
	if (runs_statements && log_is_due(&logged_ms))
		shim_log("the messages of this session are not logged: %s", limit_message);
	error->output_to_server = false;
}

void disk_load(void)
{
	const char *path = getenv("STRATA_STORAGE_DIR");
	if (path == NULL || &ExecutorStart_hook == NULL)
		return;
	snprintf(storage_dir, sizeof storage_dir, "%s", path);
	const char *limit = getenv("STRATA_WRITE_LIMIT");
	snprintf(limit_path, sizeof limit_path, "%s", limit == NULL ? "" : limit);
	const char *file_copy = getenv("STRATA_FILE_COPY");
	snprintf(file_copy_path, sizeof file_copy_path, "%s", file_copy == NULL ? "" : file_copy);
	spent_bytes = mmap(NULL, sizeof *spent_bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	ok_until_ms = mmap(NULL, sizeof *ok_until_ms, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	if (spent_bytes == MAP_FAILED || ok_until_ms == MAP_FAILED) {
		shim_log("could not allocate shared memory: %s", strerror(errno));
		_exit(1);
	}
	next_start = ExecutorStart_hook != NULL ? ExecutorStart_hook : standard_ExecutorStart;
	ExecutorStart_hook = on_executor_start;
	next_utility = hook_utility(on_utility);
	next_startup = shmem_startup_hook;
	shmem_startup_hook = on_startup;
}
