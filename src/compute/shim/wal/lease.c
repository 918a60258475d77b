/*
 * Enforces the primary's lease (consensus/lease.ts): a backend sends nothing to its client while the lease has lapsed.
 * The check comes after the statement has read its data, so no successor had committed when the data was read, however
 * long the backend is paused afterwards.
 *
 * STRATA_LEASE names the file in which the agent renews the lease (lease-files.ts has the format). Without it, there is
 * no lease to enforce. Sessions of the platform's superuser are exempt: they stream the WAL and supervise the server.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#include "../pages/pages.h"
#include "wal.h"

/*
 * How long a session waits for the primary's lapsed lease to be renewed. After that it is closed, so that its client
 * can look for the new primary.
 */
#define MOST_WAIT_MS 30000
#define MOST_PAUSE_MS 16
#define LEAST_SLEEP_MS 10

struct lease_file {
	_Atomic int64_t until_ms, until_again_ms, term, duration_ms, is_revoked;
};

/*
 * Tracks how long the host has been suspended. CLOCK_MONOTONIC stops during that time, so a primary's lease is invalid
 * if it was requested before the host last resumed.
 */
struct sleeps {
	_Atomic int64_t total_ms, noticed_at_ms;
};

static const struct lease_file *lease;
static struct sleeps *sleeps;
static bool has_given_up;

/* Returns CLOCK_MONOTONIC, and sets `*slept_ms` to at most the time that the host has slept since it booted. */
static int64_t read_clocks(int64_t *slept_ms)
{
	struct timespec boot;
	clock_gettime(CLOCK_BOOTTIME, &boot);
	int64_t now = now_ms();
	*slept_ms = (int64_t)boot.tv_sec * 1000 + boot.tv_nsec / 1000000 - now;
	return now;
}

void lease_load(void)
{
	const char *path = getenv("STRATA_LEASE");
	if (path == NULL)
		return;
	int fd = real.open(path, O_RDONLY | O_CLOEXEC);
	lease = fd < 0 ? MAP_FAILED : mmap(NULL, sizeof *lease, PROT_READ, MAP_SHARED, fd, 0);
	if (lease != MAP_FAILED)
		sleeps = mmap(NULL, sizeof *sleeps, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	if (lease == MAP_FAILED || sleeps == MAP_FAILED) {
		shim_log("cannot use the lease file %s: %s", path, strerror(errno));
		_exit(1);
	}
	real.close(fd);
	int64_t slept_ms;
	read_clocks(&slept_ms);
	sleeps->total_ms = slept_ms;
}

static bool is_held(void)
{
	int64_t slept_ms, now = read_clocks(&slept_ms);
	if (slept_ms > sleeps->total_ms + LEAST_SLEEP_MS) {
		sleeps->noticed_at_ms = now;
		sleeps->total_ms = slept_ms;
	}
	int64_t until_ms = lease->until_ms;
	return until_ms == lease->until_again_ms && now < until_ms &&
	       until_ms - lease->duration_ms >= sleeps->noticed_at_ms && !lease->is_revoked;
}

static bool is_users_session(int fd)
{
	return MyProcPort != NULL && fd == MyProcPort->sock && !ClientAuthInProgress &&
	       GetSessionUserId() != BOOTSTRAP_SUPERUSERID;
}

int lease_await(int fd)
{
	if (lease == NULL || (!has_given_up && is_held()) || !is_users_session(fd))
		return 0;
	int64_t deadline_ms = now_ms() + MOST_WAIT_MS;
	for (int64_t wait_ms = 1; !has_given_up; wait_ms = wait_ms < MOST_PAUSE_MS ? 2 * wait_ms : wait_ms) {
		if (is_held())
			return 0;
		has_given_up = lease->is_revoked || ProcDiePending || !is_postmasters_child() || now_ms() > deadline_ms;
		if (has_given_up)
			shim_log("closing a session: this primary has no lease from a majority of the safekeepers");
		else
			pause_ms(wait_ms);
	}
	errno = ECONNRESET;
	return -1;
}
