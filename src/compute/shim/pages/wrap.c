/*
 * Wraps the libc calls that open relation files and access them by descriptor. names.c wraps the calls that take a
 * path. For a file in the page map, each wrapper first fetches or claims the pages that it needs, and then performs the
 * call. The pages of all relation files are written with a checksum and verified when read (checksums.c). Calls on
 * other files go straight to libc.
 *
 * The wrappers cover every call that `nm -D` shows in Postgres 15 to 19 and that can reach a relation file. They also
 * cover the variants that other compiler settings produce (…64, __…_chk, __open_2) and related calls, so that
 * extensions and other libc versions cannot bypass the shim. Postgres does not use mmap, io_uring (io_method must be
 * worker or sync), splice or stdio descriptors on relation files, so these are not wrapped. fopen fetches the whole
 * file first.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/sendfile.h>
#include <unistd.h>

#include "../buffers/buffers.h"
#include "../lending/lending.h"
#include "../privileges/privileges.h"
#include "../sessions/hooks.h"
#include "../wal/wal.h"
#include "checksums.h"
#include "pages.h"

/* A copy between descriptors transfers at most this much per call. */
#define COPY_BYTES (32 * PAGE_SIZE_BYTES)

struct real_calls real;

void resolve_real_calls(void)
{
#define RESOLVE(name) *(void **)&real.name = dlsym(RTLD_NEXT, #name)
	RESOLVE(open);
	RESOLVE(openat);
	RESOLVE(dup);
	RESOLVE(dup2);
	RESOLVE(dup3);
	RESOLVE(fcntl);
	RESOLVE(read);
	RESOLVE(readv);
	RESOLVE(pread);
	RESOLVE(preadv);
	RESOLVE(write);
	RESOLVE(writev);
	RESOLVE(pwrite);
	RESOLVE(pwritev);
	RESOLVE(ftruncate);
	RESOLVE(truncate);
	RESOLVE(posix_fallocate);
	RESOLVE(fallocate);
	RESOLVE(posix_fadvise);
	RESOLVE(copy_file_range);
	RESOLVE(sendfile);
	RESOLVE(unlink);
	RESOLVE(unlinkat);
	RESOLVE(rename);
	RESOLVE(fopen);
	RESOLVE(opendir);
	RESOLVE(readdir);
	RESOLVE(closedir);
	RESOLVE(dlopen);
	RESOLVE(access);
	RESOLVE(send);
	RESOLVE(recv);
	RESOLVE(epoll_wait);
	RESOLVE(stat);
	RESOLVE(lstat);
	*(void **)&real.xstat = dlsym(RTLD_NEXT, "__xstat");
	*(void **)&real.lxstat = dlsym(RTLD_NEXT, "__lxstat");
	RESOLVE(close);
#undef RESOLVE
}

/* --- descriptors --- */

static void forget(int fd)
{
	flush_forget(fd);
	decoding_forget(fd);
	borrow_forget(fd);
	if (tracked(fd) != NULL) {
		pages_forget_fd(fd);
		checksums_forget(fd);
		open_files[fd].entry = NULL;
	}
}

/*
 * Starts tracking a relation file's descriptor in the shim, and returns it. Closes it and returns -1 with EMFILE if its
 * number is too high.
 */
static int remember(int fd, const struct map_entry *entry, struct file_key key, int flags, bool may_get_entry)
{
	if (fd >= MAX_TRACKED_FD) {
		real.close(fd);
		errno = EMFILE;
		return -1;
	}
	open_files[fd] = (struct open_file){.entry = entry, .flags = flags, .key = key, .may_get_entry = may_get_entry};
	return fd;
}

static int remember_duplicate(int from, int to)
{
	if (to < 0 || to == from)
		return to;
	forget(to);
	struct open_file *file = tracked(from);
	return file == NULL ? to : remember(to, file->entry, file->key, file->flags, file->may_get_entry);
}

/*
 * Stops fetching pages for a relation file's path, because this compute has created a new file there. It marks the old
 * file as gone in the page map, so that none of its pages is fetched into the new file.
 */
static void leave_to_local(const struct map_entry *entry)
{
	struct claim claim;
	if (pages_claim(&claim, entry, 0, entry->blocks) == 0)
		pages_release_cut(&claim);
	atomic_store(map_name(entry), NAME_GONE);
}

static bool has_mode(int flags) { return (flags & O_CREAT) != 0 || (flags & O_TMPFILE) == O_TMPFILE; }

static int open_at(int directory, const char *path, int flags, mode_t mode)
{
	ready();
	if (!outgoing_may_open(path, flags)) {
		errno = EACCES;
		return -1;
	}
	if (directory == AT_FDCWD)
		path = control_path(path);
	const struct map_entry *entry = NULL;
	struct file_key key = {0};
	bool is_relation = false;
	char full[PATH_MAX];
	if (config.active && path != NULL) {
		wal_await_room(path, flags);
		const char *named = path;
		if (directory != AT_FDCWD && path[0] != '/') {
			char link[40];
			snprintf(link, sizeof link, "/proc/self/fd/%d", directory);
			ssize_t length = readlink(link, full, sizeof full - 1);
			size_t rest = strnlen(path, PATH_MAX);
			named = NULL;
			if (length > 0 && (size_t)length + rest + 2 <= sizeof full) {
				full[length] = '/';
				memcpy(full + length + 1, path, rest + 1);
				named = full;
			}
		}
		is_relation = map_key_of(named, &key);
		entry = is_relation ? map_find(&key) : NULL;
		if ((is_relation && files_check(&key, named) != 0) || (entry != NULL && files_make(entry, named) != 0))
			return -1;
		if ((flags & O_TRUNC) != 0 && is_relation && truncate(named, 0) != 0 && errno != ENOENT)
			return -1;
	}
	int fd = directory == AT_FDCWD ? real.open(path, flags, mode) : real.openat(directory, path, flags, mode);
	if (fd >= 0)
		forget(fd);
	if (config.active && path != NULL && directory == AT_FDCWD) {
		flush_opened(path, fd);
		fd = decoding_opened(path, flags, fd);
	}
	if (fd < 0 || !is_relation || (flags & O_PATH) != 0)
		return fd;
	if (entry == NULL)
		return remember(fd, &no_entry, key, flags, map_may_get(&key));
	if (!map_is_gone(entry) && (flags & (O_CREAT | O_EXCL)) == (O_CREAT | O_EXCL))
		leave_to_local(entry);
	return remember(fd, map_is_gone(entry) ? &no_entry : entry, key, flags, false);
}

static mode_t mode_argument(int flags, va_list args) { return has_mode(flags) ? va_arg(args, mode_t) : 0; }

EXPORT int open(const char *path, int flags, ...)
{
	va_list args;
	va_start(args, flags);
	mode_t mode = mode_argument(flags, args);
	va_end(args);
	return open_at(AT_FDCWD, path, flags, mode);
}
int open64(const char *path, int flags, ...) EXPORT_ALIAS("open");

EXPORT int openat(int directory, const char *path, int flags, ...)
{
	va_list args;
	va_start(args, flags);
	mode_t mode = mode_argument(flags, args);
	va_end(args);
	return open_at(directory, path, flags, mode);
}
int openat64(int directory, const char *path, int flags, ...) EXPORT_ALIAS("openat");

int __open_2(const char *path, int flags);
EXPORT int __open_2(const char *path, int flags) { return open_at(AT_FDCWD, path, flags, 0); }
int __open64_2(const char *path, int flags) EXPORT_ALIAS("__open_2");
int __openat_2(int directory, const char *path, int flags);
EXPORT int __openat_2(int directory, const char *path, int flags) { return open_at(directory, path, flags, 0); }
int __openat64_2(int directory, const char *path, int flags) EXPORT_ALIAS("__openat_2");

EXPORT int creat(const char *path, mode_t mode) { return open_at(AT_FDCWD, path, O_CREAT | O_WRONLY | O_TRUNC, mode); }
int creat64(const char *path, mode_t mode) EXPORT_ALIAS("creat");

EXPORT int close(int fd)
{
	ready();
	/* Protect the shim's own descriptors from code that closes every descriptor number. */
	if ((fd >= 0 && fd == wire_fd()) || base_owns_fd(fd) || processes_own_fd(fd)) {
		errno = EBADF;
		return -1;
	}
	forget(fd);
	handoff_closed(fd);
	tunnel_closed(fd);
	return real.close(fd);
}

EXPORT int dup(int fd)
{
	ready();
	return remember_duplicate(fd, real.dup(fd));
}

EXPORT int dup2(int fd, int to)
{
	ready();
	if (to >= 0 && to == wire_fd() && fd != to)
		wire_drop();
	if (fd != to)
		base_leave_fd(to);
	return remember_duplicate(fd, real.dup2(fd, to));
}

EXPORT int dup3(int fd, int to, int flags)
{
	ready();
	if (to >= 0 && to == wire_fd() && fd != to)
		wire_drop();
	if (fd != to)
		base_leave_fd(to);
	return remember_duplicate(fd, real.dup3(fd, to, flags));
}

EXPORT int fcntl(int fd, int command, ...)
{
	ready();
	va_list args;
	va_start(args, command);
	void *argument = va_arg(args, void *);
	va_end(args);
	int result = real.fcntl(fd, command, argument);
	if (command == F_DUPFD || command == F_DUPFD_CLOEXEC)
		return remember_duplicate(fd, result);
	if (command == F_SETFL && result == 0 && tracked(fd) != NULL) {
		int flags = (int)(intptr_t)argument;
		open_files[fd].flags = (open_files[fd].flags & ~O_APPEND) | (flags & O_APPEND);
	}
	return result;
}
int fcntl64(int fd, int command, ...) EXPORT_ALIAS("fcntl");

/* --- reading --- */

static uint32_t block_limit(uint64_t offset)
{
	return offset / PAGE_SIZE_BYTES > UINT32_MAX ? UINT32_MAX : (uint32_t)(offset / PAGE_SIZE_BYTES);
}

static uint32_t first_block(off_t offset) { return block_limit((uint64_t)offset); }

static uint32_t end_block(off_t offset, size_t length)
{
	uint64_t end = (uint64_t)offset + length;
	if (end < (uint64_t)offset || end > INT64_MAX)
		end = INT64_MAX;
	return block_limit(end + PAGE_SIZE_BYTES - 1);
}

static size_t total_of(const struct iovec *parts, int count)
{
	size_t total = 0;
	for (int i = 0; i < count; i++)
		total += parts[i].iov_len;
	return total;
}

static off_t position_of(int fd) { return lseek(fd, 0, SEEK_CUR); }

/* Reads whole pages from the local file or the base, and fetches the absent ones first. */
static ssize_t read_pages(int fd, const struct iovec *parts, int count, off_t offset, size_t length)
{
	uint32_t first = first_block(offset), end = end_block(offset, length);
	if (pass_through(fd, parts, count, first, end))
		return (ssize_t)length;
	for (;;) {
		struct open_file *file = tracked(fd);
		if (pages_ensure(fd, first, end) != 0)
			return -1;
		pages_note_read(file, first, end);
		ssize_t got = base_covers(fd, offset) ? base_read(fd, parts, count, offset, length)
		                                      : checksums_read(fd, parts, count, offset);
		if (got != READ_AGAIN && (got <= 0 || pages_stayed(fd)))
			return got;
	}
}

/*
 * Reads a range that is not page-aligned. Checksums cover whole pages, so each page is read into a buffer and the
 * requested part is copied from there.
 */
static ssize_t read_unaligned(int fd, const struct iovec *parts, int count, off_t offset)
{
	uint8_t page[PAGE_SIZE_BYTES] __attribute__((aligned(4096)));
	ssize_t total = 0;
	for (int i = 0; i < count; i++)
		for (size_t done = 0; done < parts[i].iov_len;) {
			ssize_t skipped = (offset + total) % PAGE_SIZE_BYTES;
			ssize_t got = read_pages(fd, &(struct iovec){page, sizeof page}, 1, offset + total - skipped, sizeof page);
			if (got <= skipped)
				return got < 0 && total == 0 ? -1 : total;
			size_t piece = parts[i].iov_len - done;
			if (piece > (size_t)(got - skipped))
				piece = (size_t)(got - skipped);
			memcpy((uint8_t *)parts[i].iov_base + done, page + skipped, piece);
			done += piece;
			total += (ssize_t)piece;
		}
	return total;
}

static ssize_t read_relation(int fd, const struct iovec *parts, int count, off_t offset)
{
	size_t length = 0, remainders = (size_t)offset % PAGE_SIZE_BYTES;
	for (int i = 0; i < count; i++) {
		length += parts[i].iov_len;
		remainders |= parts[i].iov_len % PAGE_SIZE_BYTES;
	}
	if (offset < 0 || length == 0)
		return read_parts(fd, parts, count, offset);
	return remainders == 0 ? read_pages(fd, parts, count, offset, length) : read_unaligned(fd, parts, count, offset);
}

EXPORT ssize_t pread(int fd, void *to, size_t length, off_t offset)
{
	ready();
	buffers_follow();
	if (tracked(fd) != NULL)
		return read_relation(fd, &(struct iovec){to, length}, 1, offset);
	return decoding_before_read(fd, offset, length) != 0 ? -1 : real.pread(fd, to, length, offset);
}
ssize_t pread64(int fd, void *to, size_t length, off_t offset) EXPORT_ALIAS("pread");

EXPORT ssize_t preadv(int fd, const struct iovec *parts, int count, off_t offset)
{
	ready();
	buffers_follow();
	return tracked(fd) != NULL ? read_relation(fd, parts, count, offset) : real.preadv(fd, parts, count, offset);
}
ssize_t preadv64(int fd, const struct iovec *parts, int count, off_t offset) EXPORT_ALIAS("preadv");

/* Advances the descriptor's position by the bytes that were read or written. */
static ssize_t moved(int fd, off_t position, ssize_t got)
{
	if (got > 0)
		lseek(fd, position + got, SEEK_SET);
	return got;
}

EXPORT ssize_t read(int fd, void *to, size_t length)
{
	ready();
	if (tracked(fd) == NULL)
		return real.read(fd, to, length);
	off_t position = position_of(fd);
	return moved(fd, position, pread(fd, to, length, position));
}

EXPORT ssize_t readv(int fd, const struct iovec *parts, int count)
{
	ready();
	if (tracked(fd) == NULL)
		return real.readv(fd, parts, count);
	off_t position = position_of(fd);
	return moved(fd, position, preadv(fd, parts, count, position));
}

/* The fortified variants of read and pread, which compilers emit when they know the buffer's size. */
extern void __chk_fail(void) __attribute__((noreturn));
ssize_t __read_chk(int fd, void *to, size_t length, size_t size);
EXPORT ssize_t __read_chk(int fd, void *to, size_t length, size_t size)
{
	if (length > size)
		__chk_fail();
	return read(fd, to, length);
}
ssize_t __pread_chk(int fd, void *to, size_t length, off_t offset, size_t size);
EXPORT ssize_t __pread_chk(int fd, void *to, size_t length, off_t offset, size_t size)
{
	if (length > size)
		__chk_fail();
	return pread(fd, to, length, offset);
}
ssize_t __pread64_chk(int fd, void *to, size_t length, off_t offset, size_t size) EXPORT_ALIAS("__pread_chk");

/* --- writing --- */

/*
 * Claims the blocks that the write covers completely, and fetches those that it covers in part. Returns -1 with errno
 * set on failure.
 */
static int claim_for_write(struct claim *claim, int fd, off_t offset, size_t length)
{
	uint32_t first = first_block(offset), end = end_block(offset, length);
	evict_hold();
	bool claimed = (offset % PAGE_SIZE_BYTES == 0 || pages_pin(fd, first, first + 1) == 0) &&
	               (((uint64_t)offset + length) % PAGE_SIZE_BYTES == 0 || pages_pin(fd, end - 1, end) == 0) &&
	               pages_claim(claim, open_files[fd].entry, first, end) == 0;
	evict_resume();
	return claimed ? 0 : -1;
}

static ssize_t write_relation(int fd, const struct iovec *parts, int count, off_t offset)
{
	const struct open_file *file = tracked(fd);
	size_t length = total_of(parts, count);
	struct stat status;
	if (offset < 0 || length == 0 || (file->flags & O_ACCMODE) == O_RDONLY)
		return real.pwritev(fd, parts, count, offset);
	if ((file->flags & O_APPEND) != 0) {
		if (fstat(fd, &status) != 0)
			return -1;
		offset = status.st_size;
	}
	uint32_t first = first_block(offset), end = end_block(offset, length);
	grow_count_write(fd, first, end);
	if (pages_all_pinned(file->entry, first, end))
		return checksums_write(fd, parts, count, offset);
	struct claim claim;
	if (claim_for_write(&claim, fd, offset, length) != 0)
		return -1;
	ssize_t written = checksums_write(fd, parts, count, offset);
	pages_release(&claim, written <= 0 ? 0 : block_limit((uint64_t)offset + (uint64_t)written));
	return written;
}

EXPORT ssize_t writev(int fd, const struct iovec *parts, int count)
{
	ready();
	if (tracked(fd) == NULL)
		return real.writev(fd, parts, count);
	off_t position = (open_files[fd].flags & O_APPEND) != 0 ? lseek(fd, 0, SEEK_END) : position_of(fd);
	return moved(fd, position, write_relation(fd, parts, count, position));
}

EXPORT ssize_t write(int fd, const void *from, size_t length)
{
	ready();
	return tracked(fd) == NULL ? real.write(fd, from, length) : writev(fd, &(struct iovec){(void *)from, length}, 1);
}

EXPORT ssize_t pwrite(int fd, const void *from, size_t length, off_t offset)
{
	ready();
	buffers_follow();
	if (base_absorbs_write(fd, from, length, offset))
		return (ssize_t)length;
	if (!disk_may_write(fd, offset))
		return -1;
	if (tracked(fd) == NULL)
		return real.pwrite(fd, from, length, offset);
	return write_relation(fd, &(struct iovec){(void *)from, length}, 1, offset);
}
ssize_t pwrite64(int fd, const void *from, size_t length, off_t offset) EXPORT_ALIAS("pwrite");

EXPORT ssize_t pwritev(int fd, const struct iovec *parts, int count, off_t offset)
{
	ready();
	buffers_follow();
	if (!disk_may_write(fd, offset))
		return -1;
	if (tracked(fd) == NULL)
		return real.pwritev(fd, parts, count, offset);
	if (count == 1 && base_absorbs_write(fd, parts->iov_base, parts->iov_len, offset))
		return (ssize_t)parts->iov_len;
	return write_relation(fd, parts, count, offset);
}
ssize_t pwritev64(int fd, const struct iovec *parts, int count, off_t offset) EXPORT_ALIAS("pwritev");

/* --- truncating --- */

static uint32_t first_cut_block(off_t length) { return block_limit((uint64_t)length + PAGE_SIZE_BYTES - 1); }

static int cut(int fd, off_t length)
{
	struct open_file *file = tracked(fd);
	struct claim claim;
	evict_hold();
	bool claimed =
	    (length % PAGE_SIZE_BYTES == 0 || pages_pin(fd, first_block(length), first_block(length) + 1) == 0) &&
	    pages_claim(&claim, file->entry, first_cut_block(length), file->entry->blocks) == 0;
	evict_resume();
	if (!claimed)
		return -1;
	int result = checksums_truncate(fd, length);
	if (result == 0)
		pages_release_cut(&claim);
	else
		pages_release(&claim, 0);
	return result;
}

EXPORT int ftruncate(int fd, off_t length)
{
	ready();
	if (tracked(fd) == NULL || length < 0)
		return real.ftruncate(fd, length);
	grow_hold();
	int result = cut(fd, length);
	grow_resume();
	return result;
}
int ftruncate64(int fd, off_t length) EXPORT_ALIAS("ftruncate");

/* --- allocation, advice and in-kernel copies --- */

EXPORT int posix_fallocate(int fd, off_t offset, off_t length)
{
	ready();
	if (memory_is_new_segment(fd) && offset == 0)
		return memory_limit_allocate_segment(fd, length);
	if (!disk_may_write(fd, offset))
		return errno;
	/*
	 * Fetch the range's pages first. If the file system lacks fallocate, libc emulates it by reading and rewriting a
	 * byte of each page, which requires the real contents.
	 */
	if (tracked(fd) != NULL && offset >= 0 && length > 0 &&
	    (pages_pin(fd, first_block(offset), end_block(offset, (size_t)length)) != 0 ||
	     checksums_extend(fd, offset + length) != 0))
		return errno;
	return real.posix_fallocate(fd, offset, length);
}
int posix_fallocate64(int fd, off_t offset, off_t length) EXPORT_ALIAS("posix_fallocate");

EXPORT int fallocate(int fd, int mode, off_t offset, off_t length)
{
	ready();
	/* Reject the fallocate modes that would change page contents. */
	if (tracked(fd) != NULL && (mode & ~FALLOC_FL_KEEP_SIZE) != 0) {
		errno = EOPNOTSUPP;
		return -1;
	}
	if (tracked(fd) != NULL && mode == 0 && offset >= 0 && length > 0 && checksums_extend(fd, offset + length) != 0)
		return -1;
	return real.fallocate(fd, mode, offset, length);
}
int fallocate64(int fd, int mode, off_t offset, off_t length) EXPORT_ALIAS("fallocate");

EXPORT int posix_fadvise(int fd, off_t offset, off_t length, int advice)
{
	ready();
	if (advice == POSIX_FADV_WILLNEED && tracked(fd) != NULL && offset >= 0 && length >= 0) {
		uint32_t first = first_block(offset), end = length == 0 ? first + MAX_RUN : end_block(offset, (size_t)length);
		if (!pages_all_readable(open_files[fd].entry, first, end)) {
			pages_prefetch(fd, first, end);
			return 0;
		}
		if (base_covers(fd, offset))
			return base_advise(fd, offset, length == 0 ? MAX_RUN * PAGE_SIZE_BYTES : (size_t)length);
	}
	return real.posix_fadvise(fd, offset, length, advice);
}
int posix_fadvise64(int fd, off_t offset, off_t length, int advice) EXPORT_ALIAS("posix_fadvise");

/*
 * Copies data from or to a relation file through the shim's read and write wrappers. A copy inside the kernel would
 * neither verify pages nor record their checksums.
 */
static ssize_t copy_relation(int from, off_t *from_offset, int to, off_t *to_offset, size_t length)
{
	static uint8_t bytes[COPY_BYTES] __attribute__((aligned(4096)));
	off_t position = from_offset == NULL ? position_of(from) : *from_offset;
	ssize_t got = pread(from, bytes, length < sizeof bytes ? length : sizeof bytes, position);
	if (got <= 0)
		return got;
	ssize_t copied = to_offset == NULL ? write(to, bytes, (size_t)got) : pwrite(to, bytes, (size_t)got, *to_offset);
	if (copied > 0 && to_offset != NULL)
		*to_offset += copied;
	if (copied > 0 && from_offset != NULL)
		*from_offset += copied;
	return from_offset == NULL ? moved(from, position, copied) : copied;
}

EXPORT ssize_t copy_file_range(int from, off_t *from_offset, int to, off_t *to_offset, size_t length, unsigned flags)
{
	ready();
	if (tracked(from) == NULL && tracked(to) == NULL)
		return real.copy_file_range(from, from_offset, to, to_offset, length, flags);
	return copy_relation(from, from_offset, to, to_offset, length);
}

EXPORT ssize_t sendfile(int to, int from, off_t *offset, size_t length)
{
	ready();
	if (tracked(from) == NULL && tracked(to) == NULL)
		return real.sendfile(to, from, offset, length);
	return copy_relation(from, offset, to, NULL, length);
}
ssize_t sendfile64(int to, int from, off_t *offset, size_t length) EXPORT_ALIAS("sendfile");
