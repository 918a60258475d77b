/*
 * Prevents a query cancel from ending a commit's wait for the quorum. By then the commit is made locally and cannot be
 * rolled back. Postgres would only warn and report success, although the commit may not be durable ("canceling wait for
 * synchronous replication", SyncRepWaitForLSN in replication/syncrep.c). Termination still ends the wait, because it
 * closes the connection and promises nothing.
 *
 * Cancels and expired timeouts arrive as SIGINT. While interrupts are held off, this wait is the only place where
 * Postgres acts on a cancel. A cancel that arrives during a holdoff is therefore deferred, and a timer redelivers it
 * until the holdoff has ended. It then cancels whatever follows the wait, such as the rest of a procedure. Other
 * holdoffs are short, unless they include a wait for a page, which takes the deferred cancel itself (interrupt.c).
 *
 * A cancel can also arrive just before the holdoff begins. Every commit, PREPARE TRANSACTION, and end of a prepared
 * transaction calls gettimeofday between that point and its wait (RecordTransactionCommit and PrepareTransaction in
 * access/transam/xact.c, RecordTransaction…Prepared in twophase.c). The shim's gettimeofday clears the pending cancel
 * and defers it too.
 *
 * A deferred cancel must not hit the next statement. A backend also calls gettimeofday before it sends ReadyForQuery
 * (pgstat_report_activity). The shim delivers the cancel then, and Postgres drops it, like any cancel that arrives
 * while no statement runs.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#include "../sessions/hooks.h"
#include "wal.h"

#define COMES_AGAIN_MS 10

static struct sigaction postgres_action;
static volatile sig_atomic_t is_kept;
/*
 * The timer that redelivers a deferred cancel. Each process creates its own, because timers are not inherited. It is a
 * raw kernel timer ID, because libc's timer_create is not async-signal-safe.
 */
static int timer;
static pid_t timer_owner;

/*
 * Returns whether a query cancel that arrives now must be deferred, because a commit might be waiting for the quorum.
 * The cancel that the shim itself sends after a standby has rejected a write (forward.c) is never deferred. That is
 * safe because no commit waits for a quorum on a standby.
 */
static bool is_held_off(void)
{
	return InterruptHoldoffCount > 0 && GetCurrentTransactionNestLevel() > 0 && !forward_is_refusing();
}

static void set_timer(long ms)
{
	struct sigevent event = {.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGINT};
	struct itimerspec when = {.it_value.tv_nsec = ms * 1000000};
	if (timer_owner != getpid()) {
		if (syscall(SYS_timer_create, CLOCK_MONOTONIC, &event, &timer) != 0)
			return; /* without a timer, the next gettimeofday call delivers the deferred query cancel */
		timer_owner = getpid();
	}
	syscall(SYS_timer_settime, timer, 0, &when, NULL);
}

static void keep(void)
{
	is_kept = 1;
	set_timer(COMES_AGAIN_MS);
}

static void pass_on(void)
{
	if (is_kept) {
		is_kept = 0;
		set_timer(0);
	}
	/*
	 * From Postgres 19 on, the signal handler also takes a `siginfo_t` with the signal's sender. Leave the sender
	 * empty: Postgres reports it only for a termination, not for a query cancel.
	 */
	if ((postgres_action.sa_flags & SA_SIGINFO) != 0)
		postgres_action.sa_sigaction(SIGINT, &(siginfo_t){.si_signo = SIGINT}, NULL);
	else
		postgres_action.sa_handler(SIGINT);
}

void cancel_deliver_deferred(void)
{
	if (is_kept)
		pass_on();
}

static void on_interrupt(int signal)
{
	(void)signal;
	int error = errno;
	if (is_held_off())
		keep();
	else
		pass_on();
	errno = error;
}

EXPORT int sigaction(int signal, const struct sigaction *action, struct sigaction *before)
{
	static int (*real_sigaction)(int, const struct sigaction *, struct sigaction *);
	if (real_sigaction == NULL)
		*(void **)&real_sigaction = dlsym(RTLD_NEXT, "sigaction");
	bool is_servers = config.postmaster != 0 && getpid() != config.postmaster;
	if (signal != SIGINT || !is_servers || action == NULL || action->sa_handler == SIG_IGN ||
	    action->sa_handler == SIG_DFL)
		return real_sigaction(signal, action, before);
	struct sigaction ours = *action;
	postgres_action = *action;
	ours.sa_flags &= ~SA_SIGINFO;
	ours.sa_handler = on_interrupt;
	return real_sigaction(signal, &ours, before);
}

/*
 * The gettimeofday wrapper is defined under another C name, because the type of the second parameter in <sys/time.h>
 * changed in glibc 2.31.
 */
int wrapped_gettimeofday(struct timeval *time, void *zone) __asm__("gettimeofday");
EXPORT int wrapped_gettimeofday(struct timeval *time, void *zone)
{
	static int (*real_gettimeofday)(struct timeval *, void *);
	if (real_gettimeofday == NULL)
		*(void **)&real_gettimeofday = dlsym(RTLD_NEXT, "gettimeofday");
	if (postgres_action.sa_handler != NULL && (is_kept || QueryCancelPending)) {
		bool held_off = is_held_off();
		if (held_off && QueryCancelPending) {
			QueryCancelPending = 0;
			keep();
		} else if (!held_off && is_kept) {
			pass_on();
		}
	}
	return real_gettimeofday(time, zone);
}
