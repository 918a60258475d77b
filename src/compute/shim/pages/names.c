/*
 * Wraps the libc calls, other than open, that reach relation files by path: truncate, unlink, rename, stat, and
 * directory listings.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <unistd.h>

#include "../buffers/buffers.h"
#include "../lending/lending.h"
#include "../privileges/privileges.h"
#include "../sessions/hooks.h"
#include "../wal/wal.h"
#include "checksums.h"
#include "pages.h"

/* Returns the path's page map entry if its file may still have absent pages, and otherwise NULL. */
static const struct map_entry *live_entry(const char *path)
{
	if (!config.active)
		return NULL;
	const struct map_entry *entry = map_find_path(path);
	return entry != NULL && !map_is_gone(entry) ? entry : NULL;
}

static bool is_relation(const char *path)
{
	struct file_key key;
	return map_key_of(path, &key);
}

/* --- truncating --- */

EXPORT int truncate(const char *path, off_t length)
{
	ready();
	if (length < 0 || !is_relation(path))
		return real.truncate(path, length);
	int fd = open(path, O_RDWR | O_CLOEXEC);
	if (fd < 0)
		return -1;
	int result = ftruncate(fd, length);
	int error = errno;
	close(fd);
	errno = error;
	return result;
}
int truncate64(const char *path, off_t length) EXPORT_ALIAS("truncate");

/* --- removing and renaming --- */

/*
 * Removes a relation file that the page map tracks. If `renamed_from` is NULL, it unlinks `path`. Otherwise, it renames
 * the file `renamed_from` to `path`. On success, no page is ever fetched for `path` again. On failure, the file and its
 * page states are unchanged.
 */
static int replace_name(const struct map_entry *entry, const char *path, const char *renamed_from)
{
	struct claim claim;
	if (files_forgo(entry))
		return renamed_from == NULL ? 0 : real.rename(renamed_from, path);
	if (pages_claim(&claim, entry, 0, entry->blocks) != 0)
		return -1;
	int result = renamed_from == NULL ? real.unlink(path) : real.rename(renamed_from, path);
	if (result == 0 || (renamed_from == NULL && errno == ENOENT)) {
		atomic_store(map_name(entry), NAME_GONE);
		pages_release_cut(&claim);
	} else {
		pages_release(&claim, 0);
	}
	return result;
}

static int remove_name(const char *path)
{
	const struct map_entry *entry = live_entry(path);
	if (entry != NULL)
		return replace_name(entry, path, NULL);
	if (relcache_stays(path))
		return 0;
	int result = real.unlink(path);
	if (result == 0 && config.active)
		decoding_unlinked(path);
	return result;
}

EXPORT int unlink(const char *path)
{
	ready();
	struct file_key key;
	if (!map_key_of(path, &key))
		return remove_name(path);
	if (files_check(&key, path) != 0)
		return -1;
	stamps_note_removal(&key);
	grow_hold();
	int result = remove_name(path);
	if (result == 0)
		checksums_move(&key, NULL);
	grow_resume();
	return result;
}

EXPORT int unlinkat(int directory, const char *path, int flags)
{
	ready();
	if ((directory == AT_FDCWD || path[0] == '/') && (flags & AT_REMOVEDIR) == 0)
		return unlink(path);
	return real.unlinkat(directory, path, flags);
}

/*
 * Fetches and verifies every page of the file, and pins the pages against eviction. A missing file (ENOENT) is not an
 * error.
 */
static int ensure_whole(const char *path)
{
	int fd = open(path, O_RDONLY | O_CLOEXEC);
	if (fd < 0)
		return errno == ENOENT ? 0 : -1;
	int result = tracked(fd) == NULL ? 0 : pages_pin(fd, 0, UINT32_MAX);
	uint8_t page[PAGE_SIZE_BYTES];
	for (ssize_t got; result == 0 && (got = read(fd, page, sizeof page)) != 0;)
		result = got < 0 ? -1 : 0;
	int error = errno;
	close(fd);
	errno = error;
	return result;
}

static int move_name(const char *from, const char *to)
{
	const struct map_entry *source = live_entry(from), *target = live_entry(to);
	if (source != NULL && source == target)
		return real.rename(from, to);
	if (config.active && decoding_before_rename(from, to) != 0)
		return -1;
	if (source != NULL)
		evict_hold();
	/* Fetch all absent pages before the rename, because the page map cannot track them under the new name. */
	int result = source == NULL ? 0 : ensure_whole(from);
	if (result == 0)
		result = target == NULL ? real.rename(from, to) : replace_name(target, to, from);
	if (result == 0 && source != NULL)
		atomic_store(map_name(source), NAME_GONE);
	if (source != NULL)
		evict_resume();
	if (result == 0 && config.active) {
		flush_renamed(from, to);
		decoding_renamed(from, to);
	}
	return result;
}

EXPORT int rename(const char *from, const char *to)
{
	ready();
	struct file_key source, target;
	bool is_from_relation = map_key_of(from, &source), is_to_relation = map_key_of(to, &target);
	if (!is_from_relation && !is_to_relation)
		return move_name(from, to);
	/*
	 * Refuse to rename a non-relation file to a relation file's name, because it has no page checksums. EXDEV makes the
	 * caller copy the file instead, and those writes record the checksums.
	 */
	if (!is_from_relation) {
		errno = EXDEV;
		return -1;
	}
	if (files_check(&source, from) != 0 || (is_to_relation && files_check(&target, to) != 0))
		return -1;
	stamps_note_removal(&source);
	if (is_to_relation)
		stamps_note_removal(&target);
	grow_hold();
	int result = move_name(from, to);
	if (result == 0)
		checksums_move(&source, is_to_relation ? &target : NULL);
	grow_resume();
	return result;
}

/*
 * Wraps fopen. It fetches all pages of a relation file before opening it, because the shim cannot intercept later stdio
 * reads.
 */
EXPORT FILE *fopen(const char *path, const char *mode)
{
	ready();
	/* The postmaster compares its number of buffers with the configuration file that it opens here. */
	buffers_follow();
	if (question_is(path))
		return question_open(path);
	if (clean_is_command(path))
		return clean_open(path);
	if (is_relation(path)) {
		/*
		 * Pause eviction, because the shim cannot intercept stdio reads to fetch an evicted page again. The pause never
		 * ends, because the shim cannot tell when stdio has finished with the file. From now on, no pinned or modified
		 * page of any file becomes evictable.
		 */
		evict_hold();
		bool cuts = mode != NULL && mode[0] == 'w';
		if (cuts ? truncate(path, 0) != 0 && errno != ENOENT : ensure_whole(path) != 0)
			return NULL;
	}
	bool reads = mode != NULL && mode[0] == 'r';
	if (reads)
		path = installed_path(path);
	FILE *extension = reads ? extension_open(path) : NULL;
	return extension != NULL ? extension : real.fopen(control_path(path), mode);
}
FILE *fopen64(const char *path, const char *mode) EXPORT_ALIAS("fopen");

/* --- stat and directory listings --- */

/* Checks or creates the relation file at this path, if this is its first use. Returns false if that fails. */
static bool may_look(const char *path)
{
	ready();
	struct file_key key;
	if (!config.active || !map_key_of(path, &key))
		return true;
	const struct map_entry *entry = map_find(&key);
	return files_check(&key, path) == 0 && (entry == NULL || files_make(entry, path) == 0);
}

EXPORT int access(const char *path, int mode) { return may_look(path) ? real.access(control_path(path), mode) : -1; }

/*
 * Older libc versions have __xstat and __lxstat in place of stat and lstat. Their version argument depends on the CPU
 * architecture, and their headers define it.
 */
#ifndef _STAT_VER
#define _STAT_VER 0
#endif

EXPORT int stat(const char *path, struct stat *status)
{
	if (!may_look(path))
		return -1;
	path = installed_path(control_path(path));
	return real.stat != NULL ? real.stat(path, status) : real.xstat(_STAT_VER, path, status);
}
EXPORT int stat64(const char *path, struct stat64 *status) { return stat(path, (struct stat *)status); }
int __xstat(int version, const char *path, struct stat *status);
EXPORT int __xstat(int version, const char *path, struct stat *status) { return (void)version, stat(path, status); }
int __xstat64(int version, const char *path, struct stat64 *status);
EXPORT int __xstat64(int version, const char *path, struct stat64 *status)
{
	return (void)version, stat64(path, status);
}

EXPORT int lstat(const char *path, struct stat *status)
{
	if (!may_look(path))
		return -1;
	path = control_path(path);
	return real.lstat != NULL ? real.lstat(path, status) : real.lxstat(_STAT_VER, path, status);
}
EXPORT int lstat64(const char *path, struct stat64 *status) { return lstat(path, (struct stat *)status); }
int __lxstat(int version, const char *path, struct stat *status);
EXPORT int __lxstat(int version, const char *path, struct stat *status) { return (void)version, lstat(path, status); }
int __lxstat64(int version, const char *path, struct stat64 *status);
EXPORT int __lxstat64(int version, const char *path, struct stat64 *status)
{
	return (void)version, lstat64(path, status);
}

EXPORT DIR *opendir(const char *path)
{
	ready();
	/*
	 * Reject BASE_BACKUP, which Postgres also accepts on a user's logical replication connection. Raw files contain
	 * dead rows, such as the credentials that a branch inherited from its parent.
	 */
	if (config.active && &am_db_walsender != NULL && am_db_walsender && strcmp(path, ".") == 0) {
		errno = EACCES;
		return NULL;
	}
	return config.active && files_make_all(path) != 0 ? NULL : installed_opendir(files_listed(path));
}
