/*
 * Makes every process of the server adopt a new number of shared buffers, and tells when all have done so.
 *
 * Each child of the postmaster locks one byte of an empty file, at the offset `NBuffers << PID_BITS | PID`. The locks
 * before the announced number are thus those of the outdated processes. The kernel releases a lock however its process
 * ends. A new process takes its lock before it reads the announced number, so a growth cannot overlook it.
 *
 * The postmaster uses no buffers, and has no lock. Byte 0 is locked by the session that is growing the buffers.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <sys/mman.h>

#include "../pages/pages.h"
#include "buffers.h"

/* Linux has no higher process IDs (PID_MAX_LIMIT). */
#define PID_BITS 22

_Atomic int *announced_buffers;
static int locks_fd = -1;
static bool has_lock;

static bool set_lock(short type, off_t start, off_t length)
{
	struct flock lock = {.l_type = type, .l_whence = SEEK_SET, .l_start = start, .l_len = length};
	return real.fcntl(locks_fd, F_SETLK, &lock) == 0;
}

static off_t first_offset(int count) { return (off_t)count << PID_BITS; }

static bool lock_count(int count) { return set_lock(F_RDLCK, first_offset(count) + getpid(), 1); }

static void on_fork(void)
{
	int saved = errno;
	has_lock = is_postmasters_child();
	/* Only a lack of kernel memory fails this. The postmaster takes any other exit code for a crash. */
	if (has_lock && !lock_count(NBuffers))
		_exit(1);
	buffers_follow();
	errno = saved;
}

bool processes_load(void)
{
	_Atomic int *count = buffers_reserve(sizeof *count);
	if (count == NULL || (locks_fd = memfd_create("strata-buffers", MFD_CLOEXEC)) < 0 || !set_lock(F_UNLCK, 0, 0) ||
	    pthread_atfork(NULL, NULL, on_fork) != 0)
		return false;
	*count = NBuffers;
	announced_buffers = count;
	return true;
}

bool processes_own_fd(int fd) { return fd >= 0 && fd == locks_fd; }

void processes_adopt(void)
{
	int saved = errno, before = NBuffers, count = *announced_buffers;
	if (!has_lock) {
		NBuffers = count;
	} else if (lock_count(count)) {
		NBuffers = count;
		set_lock(F_UNLCK, first_offset(before), first_offset(count - before));
	}
	errno = saved;
}

void processes_leave(void)
{
	if (has_lock)
		set_lock(F_UNLCK, 0, 0);
	has_lock = false;
}

/* Signals the other processes that have a lock in [start, end). Returns true if there may be one. */
static bool wake(off_t start, off_t end)
{
	struct flock lock = {.l_type = F_WRLCK, .l_whence = SEEK_SET, .l_start = start, .l_len = end - start};
	if (start >= end)
		return false;
	if (real.fcntl(locks_fd, F_GETLK, &lock) != 0)
		return true;
	if (lock.l_type == F_UNLCK)
		return false;
	/* Postgres sends this signal for a latch. A process whose latch is not set waits again. */
	if (lock.l_pid > 0)
		kill(lock.l_pid, SIGURG);
	wake(start, lock.l_start);
	wake(lock.l_start + 1, end);
	return true;
}

bool processes_await(int64_t deadline_ms)
{
	for (buffers_follow(); wake(first_offset(1), first_offset(*announced_buffers)); pause_ms(1))
		if (now_ms() >= deadline_ms)
			return false;
	return NBuffers == *announced_buffers;
}

bool processes_begin_growth(void) { return set_lock(F_WRLCK, 0, 1); }

void processes_end_growth(void) { set_lock(F_UNLCK, 0, 1); }
