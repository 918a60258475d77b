/*
 * A cancel does not end a commit's wait for the quorum. The commit is made by then, and cannot be taken back; Postgres would only warn, and tell its client that
 * all went well, though nobody knows yet whether the commit will last ("canceling wait for synchronous replication", SyncRepWaitForLSN in
 * replication/syncrep.c). Termination still ends the wait: it closes the connection, and promises nothing.
 *
 * Cancels and expired timeouts come as SIGINT. While interrupts are held off Postgres acts on a cancel at no other place than this wait. So one
 * that comes then is kept, and comes again until they are not: the wait is over, and what goes on after it, a procedure for example, is cancelled. Other holds are
 * short.
 *
 * One may have come just before the hold began. Each commit, PREPARE TRANSACTION, and end of a prepared transaction asks for the time between that and its wait
 * (RecordTransactionCommit and PrepareTransaction in access/transam/xact.c, RecordTransaction…Prepared in twophase.c): there it is taken back and kept too.
 *
 * A kept cancel must not meet the next statement. Before a backend says that it is ready for one, it asks for the time (pgstat_report_activity): so Postgres has the
 * cancel then, and drops it, as any that comes while no statement runs.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#include "../shim.h"

#define COMES_AGAIN_MS 10

static struct sigaction postgres_action;
static volatile sig_atomic_t is_kept;
/* Of this process, as timers are not inherited; by the kernel's number, since libc's timer_create may not be called by a signal handler. */
static int timer;
static pid_t timer_owner;

/* The cancel that follows a refusal must not be late. It occurs only on a standby, where no commit waits. */
static bool is_held_off(void) { return InterruptHoldoffCount > 0 && GetCurrentTransactionNestLevel() > 0 && !forward_is_refusing(); }

static void set_timer(long ms)
{
	struct sigevent event = {.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGINT};
	struct itimerspec when = {.it_value.tv_nsec = ms * 1000000};
	if (timer_owner != getpid()) {
		if (syscall(SYS_timer_create, CLOCK_MONOTONIC, &event, &timer) != 0)
			return; /* then it comes when the time is asked for */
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
	/* From 19 on, the handler takes the sender. A kept cancel has none, and Postgres reports it only for termination. */
	if ((postgres_action.sa_flags & SA_SIGINFO) != 0)
		postgres_action.sa_sigaction(SIGINT, &(siginfo_t){.si_signo = SIGINT}, NULL);
	else
		postgres_action.sa_handler(SIGINT);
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
	if (signal != SIGINT || !is_servers || action == NULL || action->sa_handler == SIG_IGN || action->sa_handler == SIG_DFL)
		return real_sigaction(signal, action, before);
	struct sigaction ours = *action;
	postgres_action = *action;
	ours.sa_flags &= ~SA_SIGINFO;
	ours.sa_handler = on_interrupt;
	return real_sigaction(signal, &ours, before);
}

/* Defined under another C name, because the type of the second parameter in <sys/time.h> changed in glibc 2.31. */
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
