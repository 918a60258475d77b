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
 */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "../pages/pages.h"
#include "../server.h"
#include "wal.h"

#define MAX_REQUIRED_BYTES (256ull << 20)
#define MAX_REQUIRED_INODES 1000
#define CHECK_INTERVAL_MS 10
/*
 * Relation files up to this size may still be extended on a nearly full disk, because TRUNCATE writes the first pages
 * of new indexes.
 */
#define SMALL_FILE_BYTES (64 << 10)

enum level { OK, LOW, EXHAUSTED };

/* The platform's data directory, which can be on another file system than the compute's. */
static char storage_dir[PATH_MAX];
static ExecutorStart_hook_type next_start;
static ProcessUtility_hook_type next_utility;
static bool runs_statements;
/*
 * True if the current transaction has done something that a rollback does not undo, such as DROP DATABASE. Its commit
 * is then allowed even on a full disk.
 */
static bool must_commit;

static enum level level_for(uint64_t free, uint64_t total, uint64_t most)
{
	uint64_t required = total / 10 < most ? total / 10 : most;
	return free >= required ? OK : 2 * free >= required ? LOW : EXHAUSTED;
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

/*
 * Returns the free space level (OK, LOW or EXHAUSTED) of the compute's disk or the platform's disk, whichever is worse.
 * Only OK is cached, so that writes resume as soon as space is freed.
 */
static enum level level(void)
{
	static int64_t ok_until_ms;
	int64_t now = now_ms();
	if (now < ok_until_ms)
		return OK;
	int error = errno;
	enum level found = worse(level_of(config.data_dir), level_of(storage_dir));
	errno = error;
	if (found == OK)
		ok_until_ms = now + CHECK_INTERVAL_MS;
	return found;
}

static void reject_unless_allowed(bool frees_space)
{
	enum level found = level();
	if (found == OK || proc_exit_inprogress)
		return;
	if (found == LOW && (GetSessionUserId() == BOOTSTRAP_SUPERUSERID || frees_space))
		return;
	if (errstart(ERROR, NULL)) {
		errcode(ERRCODE_DISK_FULL);
		errmsg("cannot write because the disk is full");
		errhint("Free some space, or delete unused branches with \"strata branches delete --now\". Writes resume "
		        "automatically.");
		errfinish(__FILE__, __LINE__, __func__);
	}
}

static void on_transaction(int event, void *argument)
{
	(void)argument;
	void *relations;
	if (event < XACT_EVENT_PRE_COMMIT)
		must_commit = false;
	if (event != XACT_EVENT_PRE_COMMIT && event != XACT_EVENT_PRE_PREPARE)
		return;
	if (!must_commit && GetTopTransactionIdIfAny() != 0 && level() != OK)
		reject_unless_allowed(smgrGetPendingDeletes(true, &relations) > 0);
}

static void note_statement(void)
{
	if (!runs_statements)
		RegisterXactCallback(on_transaction, NULL);
	runs_statements = true;
}

static void on_executor_start(void *query, int flags)
{
	note_statement();
	if (((const QueryDesc *)query)->operation != CMD_SELECT && (flags & EXEC_FLAG_EXPLAIN_ONLY) == 0)
		reject_unless_allowed(false);
	next_start(query, flags);
}

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	note_statement();
	const char *command = GetCommandTagName(CreateCommandTag(planned));
	bool drops_database = strcmp(command, "DROP DATABASE") == 0;
	bool is_irreversible =
	    drops_database || strcmp(command, "CREATE DATABASE") == 0 || strstr(command, " SUBSCRIPTION") != NULL;
	if (is_irreversible)
		reject_unless_allowed(drops_database);
	next_utility(planned, query, read_only, context, parameters, environment, receiver, completion);
	must_commit |= is_irreversible;
}

/* Returns whether the descriptor's file is below base/, where relations and temporary files are. */
static bool is_in_base(int fd)
{
	char link[40], path[PATH_MAX];
	snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
	ssize_t length = readlink(link, path, sizeof path - 1);
	size_t prefix = strlen(config.data_dir_real);
	return length > (ssize_t)prefix + 6 && memcmp(path, config.data_dir_real, prefix) == 0 &&
	       memcmp(path + prefix, "/base/", 6) == 0;
}

bool disk_may_write(int fd, off_t offset)
{
	struct stat status;
	if (!runs_statements || offset < SMALL_FILE_BYTES || level() == OK)
		return true;
	if (fstat(fd, &status) != 0 || offset < status.st_size || !is_in_base(fd))
		return true;
	errno = ENOSPC;
	return false;
}

void disk_load(void)
{
	const char *path = getenv("STRATA_STORAGE_DIR");
	if (path == NULL || &ExecutorStart_hook == NULL)
		return;
	snprintf(storage_dir, sizeof storage_dir, "%s", path);
	next_start = ExecutorStart_hook != NULL ? ExecutorStart_hook : standard_ExecutorStart;
	ExecutorStart_hook = on_executor_start;
	next_utility = hook_utility(on_utility);
}
