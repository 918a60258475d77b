/*
 * Sets `commit_delay` while the disk limits the rate of WAL flushes. Such a disk is fast until its allowance is used
 * up, and then stalls. Few commits share a fast flush, so the allowance is wasted. If the stalled time is instead spent
 * as a short delay before each flush, there are as many flushes, and each serves more commits.
 *
 * After each window of flushes, the delay takes over most of that window's stalled time, or shrinks if there was none.
 * If the rate of flushes then falls, the stalls had another cause or the load has ended, and the delay is removed.
 *
 * Postgres flushes WAL under WALWriteLock, which therefore protects the shared state.
 */
#define _GNU_SOURCE
#include <sys/mman.h>
#include <time.h>

#include "../server.h"
#include "wal.h"

#define WINDOW_US 500000
#define WINDOW_FLUSHES 32
/* A flush is a stall if it takes this many times as long as the average one, and at least STALL_LEAST_US. */
#define STALL_FACTOR 8
#define STALL_LEAST_US 4000
/* A delay begins if stalls take this share of a window, and then aims at the smaller share. */
#define BEGIN_SHARE 0.3
#define AIMED_SHARE 0.1
/* The share of the rate of flushes that must remain. Otherwise there is no delay for PAUSE_WINDOWS. */
#define KEPT_SHARE 0.7
#define PAUSE_WINDOWS 2
/* With fewer processes that flush, a delay would hardly gather commits. */
#define LEAST_PROCESSES 4
#define MOST_DELAY_US 5000

struct window {
	int64_t start_us, flush_us, stall_us, count;
	uint64_t processes; /* a bit for each PID, modulo 64 */
};

static struct {
	struct window window;
	int64_t average_us;    /* of the previous window's flushes */
	double undelayed_rate; /* flushes per microsecond when the delay began */
	int paused_windows;
	_Atomic int delay_us; /* read without the lock */
} *shared;
static shmem_startup_hook_type next_start;

/*
 * Applies the delay only while a transaction ends, so the session still sees its own settings. A `commit_delay` of the
 * session has priority. The events below XACT_EVENT_PRE_COMMIT end a transaction, before its settings are reset.
 */
static void on_transaction(int event, void *argument)
{
	static int own_siblings = -1;
	(void)argument;
	if (event == XACT_EVENT_PRE_COMMIT && CommitDelay == 0 && (CommitDelay = shared->delay_us) != 0) {
		own_siblings = CommitSiblings;
		/* The other clients are mostly between two transactions, so the number of open ones says little. */
		CommitSiblings = 0;
	} else if (event < XACT_EVENT_PRE_COMMIT && own_siblings >= 0) {
		CommitDelay = 0;
		CommitSiblings = own_siblings;
		own_siblings = -1;
	}
}

static void on_start(void)
{
	if (next_start != NULL)
		next_start();
	RegisterXactCallback(on_transaction, NULL);
}

void group_commit_load(void)
{
	if (&CommitDelay == NULL || &CommitSiblings == NULL || &shmem_startup_hook == NULL)
		return;
	void *memory = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	if (memory == MAP_FAILED)
		return;
	shared = memory;
	next_start = shmem_startup_hook;
	shmem_startup_hook = on_start;
}

static int64_t now_us(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return (int64_t)now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static int next_delay_us(const struct window *window, double elapsed_us)
{
	double rate = (double)window->count / elapsed_us, stalled_share = (double)window->stall_us / elapsed_us;
	if (shared->paused_windows > 0) {
		shared->paused_windows--;
		return 0;
	}
	if (__builtin_popcountll(window->processes) < LEAST_PROCESSES)
		return 0;
	if (shared->delay_us == 0) {
		if (stalled_share < BEGIN_SHARE)
			return 0;
		shared->undelayed_rate = rate;
	} else if (rate < KEPT_SHARE * shared->undelayed_rate) {
		shared->paused_windows = PAUSE_WINDOWS;
		return 0;
	}
	double delay_us = shared->delay_us + (stalled_share - AIMED_SHARE) / rate;
	return delay_us < 0 ? 0 : delay_us > MOST_DELAY_US ? MOST_DELAY_US : (int)delay_us;
}

int group_commit_flush(int (*flush)(int), int fd)
{
	if (shared == NULL)
		return flush(fd);
	int64_t start_us = now_us();
	if (flush(fd) != 0)
		return -1;
	int64_t end_us = now_us(), took_us = end_us - start_us;
	struct window window = shared->window;
	window.count++;
	window.processes |= 1ull << (MyProcPid & 63);
	window.flush_us += took_us;
	if (took_us >= STALL_LEAST_US && took_us >= STALL_FACTOR * shared->average_us)
		window.stall_us += took_us;
	if (window.count >= WINDOW_FLUSHES && end_us - window.start_us >= WINDOW_US) {
		shared->delay_us = next_delay_us(&window, (double)(end_us - window.start_us));
		shared->average_us = window.flush_us / window.count;
		window = (struct window){.start_us = end_us};
	}
	shared->window = window;
	return 0;
}
