/*
 * A thread that relays bytes in both directions between a client's socket and a server's socket (joiner.ts).
 *
 * Node sends the thread two descriptors, each an int32, on a control socket. The thread sends them back when their
 * connection has ended, and Node closes them. A connection ends when the server has closed it or the client cannot be
 * written to. If the client ends its stream, the thread passes the end on to the server, and Postgres still reads what
 * the client sent before.
 *
 * The thread uses recv and send rather than splice(2). That would need as many system calls plus a pipe, and most
 * messages are too small to benefit from it.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "connections.h"

#define EVENTS_MAX 64
#define READ_MAX (64 * 1024)
enum { CLIENT, SERVER };

struct side {
	struct pair *pair;
	int fd;
	uint32_t events;
	bool has_ended;
	/*
	 * Bytes that were read from the other socket of the pair, and are waiting to be sent on this socket. Reading from
	 * the other socket pauses until they have been sent.
	 */
	char *unsent;
	size_t unsent_start, unsent_end;
};

struct pair {
	struct side sides[2];
	bool is_finished;
};

struct joiner {
	int control, epoll;
	char bytes[READ_MAX];
};

static struct side *other_of(struct side *side)
{
	return &side->pair->sides[side == &side->pair->sides[CLIENT] ? SERVER : CLIENT];
}

/*
 * Sends bytes on this socket without blocking, and returns how many were sent. If the socket has failed, all bytes are
 * dropped and count as sent, and the socket joined with it is not read again.
 */
static size_t send_to(struct side *side, const char *bytes, size_t length)
{
	ssize_t sent = send(side->fd, bytes, length, MSG_DONTWAIT | MSG_NOSIGNAL);
	if (sent >= 0 || errno == EAGAIN || errno == EINTR)
		return sent < 0 ? 0 : (size_t)sent;
	other_of(side)->has_ended = true;
	return length;
}

static void send_unsent(struct side *side)
{
	side->unsent_start += send_to(side, side->unsent + side->unsent_start, side->unsent_end - side->unsent_start);
	if (side->unsent_start < side->unsent_end)
		return;
	free(side->unsent);
	side->unsent = NULL;
}

/*
 * Copies the bytes that are available on this socket to the socket joined with it. Returns false if memory allocation
 * fails.
 */
static bool copy_from(struct side *side, char *bytes)
{
	struct side *other = other_of(side);
	ssize_t length = recv(side->fd, bytes, READ_MAX, MSG_DONTWAIT);
	if (length < 0 && (errno == EAGAIN || errno == EINTR))
		return true;
	if (length <= 0) {
		side->has_ended = true;
		shutdown(other->fd, SHUT_WR);
		return true;
	}
	size_t sent = send_to(other, bytes, (size_t)length);
	if (sent == (size_t)length)
		return true;
	other->unsent_start = 0;
	other->unsent_end = (size_t)length - sent;
	other->unsent = malloc(other->unsent_end);
	if (other->unsent != NULL)
		memcpy(other->unsent, bytes + sent, other->unsent_end);
	return other->unsent != NULL;
}

/*
 * Sets the events for which epoll watches the socket. If there are none, the socket is removed from the epoll set,
 * because epoll would otherwise keep reporting its hangup.
 */
static bool await_events(int epoll, struct side *side, uint32_t events)
{
	struct epoll_event event = {.events = events, .data.ptr = side};
	int operation = side->events == 0 ? EPOLL_CTL_ADD : events == 0 ? EPOLL_CTL_DEL : EPOLL_CTL_MOD;
	if (events != side->events && epoll_ctl(epoll, operation, side->fd, &event) != 0)
		return false;
	side->events = events;
	return true;
}

/*
 * Updates the events for which epoll watches the client's and the server's socket. Returns false if that fails or the
 * server's side has ended.
 */
static bool await_pair(int epoll, struct pair *pair)
{
	for (struct side *side = pair->sides; side < pair->sides + 2; side++) {
		bool reads = !side->has_ended && other_of(side)->unsent == NULL;
		if (!await_events(epoll, side, (reads ? EPOLLIN : 0) | (side->unsent != NULL ? EPOLLOUT : 0)))
			return false;
	}
	return !pair->sides[SERVER].has_ended;
}

static void give_back(struct joiner *joiner, const int32_t fds[2])
{
	while (send(joiner->control, fds, 2 * sizeof *fds, MSG_NOSIGNAL) < 0 && errno == EINTR)
		;
}

static void finish(struct joiner *joiner, struct pair *pair)
{
	int32_t fds[] = {pair->sides[CLIENT].fd, pair->sides[SERVER].fd};
	for (struct side *side = pair->sides; side < pair->sides + 2; side++) {
		await_events(joiner->epoll, side, 0);
		free(side->unsent);
	}
	free(pair);
	give_back(joiner, fds);
}

/* Receives a pair of descriptors from Node. Returns false when Node has closed the control socket. */
static bool take_pair(struct joiner *joiner)
{
	int32_t fds[2];
	ssize_t length = recv(joiner->control, fds, sizeof fds, MSG_WAITALL);
	if (length != sizeof fds)
		return length < 0 && errno == EINTR;
	struct pair *pair = calloc(1, sizeof *pair);
	if (pair == NULL) {
		give_back(joiner, fds);
		return true;
	}
	for (int index = CLIENT; index <= SERVER; index++)
		pair->sides[index] = (struct side){.pair = pair, .fd = fds[index]};
	if (!await_pair(joiner->epoll, pair))
		finish(joiner, pair);
	return true;
}

static void *run(void *argument)
{
	struct joiner *joiner = argument;
	for (bool is_running = true; is_running;) {
		struct epoll_event ready[EVENTS_MAX];
		/*
		 * Finished socket pairs are freed only after the batch of epoll events, because a later event in it can refer
		 * to them.
		 */
		struct pair *finished[EVENTS_MAX];
		int count = epoll_wait(joiner->epoll, ready, EVENTS_MAX, -1), finished_count = 0;
		for (int index = 0; index < count; index++) {
			struct side *side = ready[index].data.ptr;
			if (side == NULL)
				is_running = take_pair(joiner);
			if (side == NULL || side->pair->is_finished)
				continue;
			if (side->unsent != NULL)
				send_unsent(side);
			bool is_intact = (side->events & EPOLLIN) == 0 || copy_from(side, joiner->bytes);
			if (is_intact && await_pair(joiner->epoll, side->pair))
				continue;
			side->pair->is_finished = true;
			finished[finished_count++] = side->pair;
		}
		while (finished_count > 0)
			finish(joiner, finished[--finished_count]);
	}
	close(joiner->control);
	close(joiner->epoll);
	free(joiner);
	return NULL;
}

static int start_joiner(void)
{
	struct joiner *joiner = malloc(sizeof *joiner);
	struct epoll_event event = {.events = EPOLLIN, .data.ptr = NULL};
	int control[2] = {-1, -1}, epoll = epoll_create1(EPOLL_CLOEXEC), error;
	pthread_t thread;
	if (joiner == NULL || epoll < 0 || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, control) != 0 ||
	    epoll_ctl(epoll, EPOLL_CTL_ADD, control[0], &event) != 0) {
		error = errno;
	} else {
		joiner->control = control[0];
		joiner->epoll = epoll;
		if ((error = pthread_create(&thread, NULL, run, joiner)) == 0) {
			pthread_detach(thread);
			return control[1];
		}
	}
	close(control[0]);
	close(control[1]);
	close(epoll);
	free(joiner);
	return -error;
}

/*
 * Starts the native thread that relays bytes between pairs of sockets. Returns the descriptor of the thread's control
 * socket, or a negative errno. Called from JavaScript as `startJoiner()`.
 */
napi_value start_joiner_js(napi_env env, napi_callback_info info)
{
	napi_value result;
	(void)info;
	napi_create_int32(env, start_joiner(), &result);
	return result;
}
