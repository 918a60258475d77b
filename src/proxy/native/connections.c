/*
 * Reads and writes connections without Node's streams, which cost more than the system calls themselves. One epoll
 * descriptor holds all connections, and Node's event loop watches it. Data from many connections is delivered in one
 * call into JavaScript.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include <node_api.h>
#include <uv.h>

#include "connections.h"

#define EVENTS_MAX 64
#define READ_MAX (16 * 1024) /* The most bytes read from a connection for one epoll event. */

/*
 * Status codes of an epoll event. For each event, JavaScript receives the connection's ID, and either the number of
 * bytes read or one of these codes.
 */
#define IS_WRITABLE (-1)
#define HAS_ENDED (-2)

/*
 * A bit in an epoll event's user data that is set if JavaScript wants to read from the connection. The other bits hold
 * the connection's ID and descriptor.
 */
#define READS 0x80000000u

typedef struct Watch {
	uv_poll_t poll;
	int epoll;
	napi_env env;
	napi_ref receive;
} Watch;

/* Reads the data of all ready connections consecutively into `bytes`. Returns the number of events. */
static uint32_t take_events(int epoll, int32_t *events, uint32_t events_max, char *bytes, size_t room)
{
	struct epoll_event ready[EVENTS_MAX];
	int most = events_max / 2 < EVENTS_MAX ? (int)events_max / 2 : EVENTS_MAX;
	int count;
	uint32_t at = 0;

	if (most > (int)(room / READ_MAX))
		most = (int)(room / READ_MAX);
	count = most < 1 ? 0 : epoll_wait(epoll, ready, most, 0);
	for (int index = 0; index < count; index++) {
		uint32_t low = (uint32_t)ready[index].data.u64;
		ssize_t length = IS_WRITABLE;

		if (low & READS) {
			length = recv((int)(low & ~READS), bytes, READ_MAX, MSG_DONTWAIT);
			if (length < 0 && (errno == EAGAIN || errno == EINTR))
				length = IS_WRITABLE;
			else if (length <= 0)
				length = HAS_ENDED;
			else
				bytes += length;
		}
		events[at++] = (int32_t)(ready[index].data.u64 >> 32);
		events[at++] = (int32_t)length;
	}
	return at / 2;
}

static void on_ready(uv_poll_t *poll, int status, int ready)
{
	Watch *watch = (Watch *)poll;
	napi_env env = watch->env;
	napi_handle_scope scope;
	napi_value receive, global, error;

	(void)status;
	(void)ready;
	if (napi_open_handle_scope(env, &scope) != napi_ok)
		return;
	if (napi_get_reference_value(env, watch->receive, &receive) == napi_ok &&
	    napi_get_global(env, &global) == napi_ok &&
	    napi_make_callback(env, NULL, global, receive, 0, NULL, NULL) == napi_pending_exception &&
	    napi_get_and_clear_last_exception(env, &error) == napi_ok)
		napi_fatal_exception(env, error);
	napi_close_handle_scope(env, scope);
}

/*
 * Creates an epoll instance for watching sockets, and returns its descriptor. Node's event loop calls `receive`
 * whenever a watched socket is ready. Called from JavaScript as `watchConnections(receive)`.
 */
napi_value watch_connections_js(napi_env env, napi_callback_info info)
{
	size_t count = 1;
	napi_value receive, result;
	uv_loop_t *loop;
	Watch *watch = calloc(1, sizeof(Watch));

	if (watch == NULL || napi_get_cb_info(env, info, &count, &receive, NULL, NULL) != napi_ok ||
	    napi_create_reference(env, receive, 1, &watch->receive) != napi_ok ||
	    napi_get_uv_event_loop(env, &loop) != napi_ok || (watch->epoll = epoll_create1(EPOLL_CLOEXEC)) < 0 ||
	    uv_poll_init(loop, &watch->poll, watch->epoll) != 0 ||
	    uv_poll_start(&watch->poll, UV_READABLE, on_ready) != 0) {
		napi_throw_error(env, NULL, "could not watch connections");
		return NULL;
	}
	watch->env = env;
	uv_unref((uv_handle_t *)&watch->poll);
	napi_create_int32(env, watch->epoll, &result);
	return result;
}

/*
 * Reads from all watched sockets that are ready into `bytes`, starting at offset `from`. Records each result in
 * `events`, and returns the number of results. Called from JavaScript as `receiveFromConnections(watch, events, bytes,
 * from)`.
 */
napi_value receive_from_connections_js(napi_env env, napi_callback_info info)
{
	size_t count = 4, events_max, length;
	napi_value arguments[4], result;
	int32_t epoll;
	void *events, *bytes;
	uint32_t from;

	if (napi_get_cb_info(env, info, &count, arguments, NULL, NULL) != napi_ok ||
	    napi_get_value_int32(env, arguments[0], &epoll) != napi_ok ||
	    napi_get_typedarray_info(env, arguments[1], NULL, &events_max, &events, NULL, NULL) != napi_ok ||
	    napi_get_buffer_info(env, arguments[2], &bytes, &length) != napi_ok ||
	    napi_get_value_uint32(env, arguments[3], &from) != napi_ok || from > length ||
	    napi_create_uint32(env, take_events(epoll, events, events_max, (char *)bytes + from, length - from), &result) !=
	        napi_ok) {
		napi_throw_type_error(env, NULL, "receiveFromConnections takes a watch, events, a buffer and a place in it");
		return NULL;
	}
	return result;
}

/*
 * Sets whether to wait for a socket to become readable, writable, both or neither. Its events will carry `id`. Returns
 * 0, or a negative errno. Called from JavaScript as `awaitConnection(watch, fd, id, reads, writes)`.
 */
napi_value await_connection_js(napi_env env, napi_callback_info info)
{
	size_t count = 5;
	napi_value arguments[5], result;
	int32_t epoll, fd;
	uint32_t id;
	bool reads, writes;
	struct epoll_event event = {0};
	int done;

	if (napi_get_cb_info(env, info, &count, arguments, NULL, NULL) != napi_ok ||
	    napi_get_value_int32(env, arguments[0], &epoll) != napi_ok ||
	    napi_get_value_int32(env, arguments[1], &fd) != napi_ok ||
	    napi_get_value_uint32(env, arguments[2], &id) != napi_ok ||
	    napi_get_value_bool(env, arguments[3], &reads) != napi_ok ||
	    napi_get_value_bool(env, arguments[4], &writes) != napi_ok) {
		napi_throw_type_error(env, NULL, "awaitConnection takes a watch, a descriptor, an id and what is awaited");
		return NULL;
	}
	event.events = (reads ? EPOLLIN : 0) | (writes ? EPOLLOUT : 0);
	event.data.u64 = (uint64_t)id << 32 | (reads ? READS : 0) | (uint32_t)fd;
	/*
	 * If the caller waits for neither reading nor writing, remove the descriptor from epoll, which would otherwise keep
	 * reporting a hangup.
	 */
	if (event.events == 0)
		done = epoll_ctl(epoll, EPOLL_CTL_DEL, fd, NULL);
	else if ((done = epoll_ctl(epoll, EPOLL_CTL_MOD, fd, &event)) != 0 && errno == ENOENT)
		done = epoll_ctl(epoll, EPOLL_CTL_ADD, fd, &event);
	napi_create_int32(env, done == 0 || errno == ENOENT ? 0 : -errno, &result);
	return result;
}

/*
 * Sends bytes on a socket. Returns the number of bytes sent, or a negative errno. Called from JavaScript as
 * `sendToConnection(fd, bytes)`.
 */
napi_value send_to_connection_js(napi_env env, napi_callback_info info)
{
	size_t count = 2, length;
	napi_value arguments[2], result;
	int32_t fd;
	void *bytes;
	ssize_t sent;

	if (napi_get_cb_info(env, info, &count, arguments, NULL, NULL) != napi_ok ||
	    napi_get_value_int32(env, arguments[0], &fd) != napi_ok ||
	    napi_get_buffer_info(env, arguments[1], &bytes, &length) != napi_ok) {
		napi_throw_type_error(env, NULL, "sendToConnection takes a descriptor and a buffer");
		return NULL;
	}
	sent = send(fd, bytes, length, MSG_DONTWAIT | MSG_NOSIGNAL);
	if (sent < 0)
		sent = errno == EAGAIN || errno == EINTR ? 0 : -errno;
	napi_create_int32(env, (int32_t)sent, &result);
	return result;
}

/*
 * Reads the file descriptor that JavaScript passed as the only argument of a native function. If the argument is
 * missing, throws a JavaScript error and returns false.
 */
static bool get_descriptor(napi_env env, napi_callback_info info, int32_t *fd, const char *error)
{
	size_t count = 1;
	napi_value argument;

	if (napi_get_cb_info(env, info, &count, &argument, NULL, NULL) == napi_ok &&
	    napi_get_value_int32(env, argument, fd) == napi_ok)
		return true;
	napi_throw_type_error(env, NULL, error);
	return false;
}

/*
 * Ends the output of a socket, so that the peer sees the end of the stream. Returns 0, or a negative errno. Called from
 * JavaScript as `endConnection(fd)`.
 */
napi_value end_connection_js(napi_env env, napi_callback_info info)
{
	napi_value result;
	int32_t fd;

	if (!get_descriptor(env, info, &fd, "endConnection takes a descriptor"))
		return NULL;
	napi_create_int32(env, shutdown(fd, SHUT_WR) == 0 ? 0 : -errno, &result);
	return result;
}

/*
 * Shuts down both directions of a socket. Returns 0, or a negative errno. Called from JavaScript as
 * `cutConnection(fd)`.
 */
napi_value cut_connection_js(napi_env env, napi_callback_info info)
{
	napi_value result;
	int32_t fd;

	if (!get_descriptor(env, info, &fd, "cutConnection takes a descriptor"))
		return NULL;
	napi_create_int32(env, shutdown(fd, SHUT_RDWR) == 0 ? 0 : -errno, &result);
	return result;
}

/*
 * Duplicates a file descriptor. Returns the duplicate, or a negative errno. Called from JavaScript as
 * `copyDescriptor(fd)`.
 */
napi_value copy_descriptor_js(napi_env env, napi_callback_info info)
{
	napi_value result;
	int32_t fd;

	if (!get_descriptor(env, info, &fd, "copyDescriptor takes a descriptor"))
		return NULL;
	fd = fcntl(fd, F_DUPFD_CLOEXEC, 0);
	napi_create_int32(env, fd < 0 ? -errno : fd, &result);
	return result;
}
