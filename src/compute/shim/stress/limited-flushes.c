/*
 * Preloaded after the shim, this stands in for a disk that allows a number of fast flushes per period, and then stalls.
 * It publishes the `commit_delay` of each flush in the data directory's file `commit-delay`, as an int. The limit
 * applies while the file `limited` exists there.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define PERIOD_MS 200
#define ALLOWED 24

extern int CommitDelay __attribute__((weak));

static struct {
	long period, count;
} *used;

__attribute__((constructor)) static void load(void)
{
	used = mmap(NULL, sizeof *used, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
}

int fdatasync(int fd)
{
	(void)fd;
	int published = (int)syscall(SYS_openat, AT_FDCWD, "commit-delay", O_WRONLY | O_CREAT, 0600);
	syscall(SYS_write, published, &CommitDelay, sizeof CommitDelay);
	syscall(SYS_close, published);
	if (syscall(SYS_faccessat, AT_FDCWD, "limited", F_OK) != 0)
		return 0;
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	long now_ms = now.tv_sec * 1000 + now.tv_nsec / 1000000;
	if (used->period != now_ms / PERIOD_MS)
		used->period = now_ms / PERIOD_MS, used->count = 0;
	if (++used->count > ALLOWED)
		usleep((useconds_t)(PERIOD_MS - now_ms % PERIOD_MS) * 1000);
	return 0;
}
