/*
 * Lets SQL functions send requests ("questions") to the platform (compute/admin/platform-requests.ts). A function reads
 * a virtual file: the name after PREFIX is the request, and the contents are the response. Only superuser functions may
 * read arbitrary paths.
 *
 * Each request opens a connection to the socket STRATA_QUESTIONS and sends one line. The response ends when the
 * platform closes the connection. The waiting statement can be canceled. That closes the connection, so the platform
 * does not keep working on the request.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "privileges.h"

#define PREFIX "strata-question/"
/* the file that the view compute_nodes reads, and the request to refresh it: {"kind":"nodes"} */
#define NODES_FILE "../compute-nodes.json"
#define NODES_QUESTION "7b226b696e64223a226e6f646573227d"
/*
 * how often the wait for the platform's response checks for a cancel, because a signal can arrive just before the wait
 * begins
 */
#define LOOK_MS 100

static struct sockaddr_un address = {.sun_family = AF_UNIX};

/*
 * The descriptors of the current request from SQL to the platform. A Postgres error can longjmp out of the wait, so the
 * next request closes any that are still open.
 */
static struct {
	int platform, answer;
} waiting = {-1, -1};

void question_load(void)
{
	const char *path = getenv("STRATA_QUESTIONS");
	if (path != NULL && strlen(path) < sizeof address.sun_path)
		strcpy(address.sun_path, path);
}

bool question_is(const char *path)
{
	if (address.sun_path[0] == '\0' || path == NULL || &ProcessInterrupts == NULL)
		return false;
	return strcmp(path, NODES_FILE) == 0 || (strncmp(path, PREFIX, sizeof PREFIX - 1) == 0 && !script_is_confined());
}

static void leave(void)
{
	int error = errno;
	if (waiting.platform >= 0)
		real.close(waiting.platform);
	if (waiting.answer >= 0)
		real.close(waiting.answer);
	waiting.platform = waiting.answer = -1;
	errno = error;
}

static bool ask(const char *question)
{
	waiting.answer = memfd_create("strata-answer", MFD_CLOEXEC);
	waiting.platform = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
	if (waiting.answer < 0 || waiting.platform < 0 ||
	    outgoing_connect(waiting.platform, (struct sockaddr *)&address, sizeof address) != 0)
		return false;
	size_t length = strlen(question);
	return real.send(waiting.platform, question, length, MSG_NOSIGNAL) == (ssize_t)length &&
	       real.send(waiting.platform, "\n", 1, MSG_NOSIGNAL) == 1;
}

static bool receive(void)
{
	static char bytes[16384];
	for (;;) {
		if (InterruptPending) {
			if (QueryCancelPending || ProcDiePending)
				leave();
			ProcessInterrupts(); /* after a cancel or termination, this raises an error and does not return */
		}
		if (waiting.platform < 0) {
			errno = EINTR;
			return false;
		}
		struct pollfd platform = {.fd = waiting.platform, .events = POLLIN};
		if (poll(&platform, 1, LOOK_MS) <= 0)
			continue;
		ssize_t length = real.recv(waiting.platform, bytes, sizeof bytes, 0);
		if (length == 0)
			return lseek(waiting.answer, 0, SEEK_SET) == 0;
		if (length < 0 || real.write(waiting.answer, bytes, (size_t)length) != length)
			return false;
	}
}

/* If the refresh fails, this opens the previous list. Without one, ENOENT would make the view look empty. */
static FILE *open_nodes(void)
{
	bool is_answered = ask(NODES_QUESTION) && receive();
	leave();
	FILE *list = real.fopen(NODES_FILE, "r");
	if (list == NULL && errno == ENOENT && is_answered)
		errno = EAGAIN;
	return list;
}

FILE *question_open(const char *path)
{
	leave();
	if (strcmp(path, NODES_FILE) == 0)
		return open_nodes();
	FILE *answer = ask(path + sizeof PREFIX - 1) && receive() ? fdopen(waiting.answer, "r") : NULL;
	if (answer != NULL)
		waiting.answer = -1;
	leave();
	return answer;
}
