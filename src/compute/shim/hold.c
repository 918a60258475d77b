/*
 * Pauses (*holds*) the startup of a postmaster that was spawned before its data directory is complete. Executing and
 * linking Postgres and initializing its shared memory take most of a start, and can thus run while the agent writes the
 * directory (compute/process/postgres-process.ts). The agent sends two messages on standard input:
 *
 *   one byte                 The configuration files, PG_VERSION and the control file exist. The postmaster waits for
 *                            this before `main`.
 *   a path and a zero byte   All other files exist, and the path is STRATA_BASE, or empty. The postmaster waits for
 *                            this when it first uses any other file of the data directory. That is before it listens,
 *                            and before it starts another process.
 *
 * The postmaster exits if its standard input ends before both messages have arrived.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <unistd.h>

#include "shim.h"

static size_t receive(char *bytes, size_t size)
{
	ssize_t got;
	while ((got = real.read(STDIN_FILENO, bytes, size)) < 0 && errno == EINTR)
		continue;
	if (got <= 0) {
		shim_log("the start was cancelled before the data directory was complete");
		_exit(1);
	}
	return (size_t)got;
}

bool hold_begin(void)
{
	char byte;
	return getenv("STRATA_HELD") != NULL && receive(&byte, 1) == 1;
}

bool hold_allows(const char *path)
{
	/* Postgres names its configuration and PG_VERSION by absolute paths, and all data by relative paths. */
	return path[0] == '/' || strcmp(path, ".") == 0 || strcmp(path, "postmaster.pid") == 0 ||
	       strcmp(path, "global/pg_control") == 0;
}

void hold_end(void)
{
	char base[PATH_MAX];
	size_t length = 0;
	do
		length += receive(base + length, sizeof base - length);
	while (base[length - 1] != '\0');
	if (base[0] != '\0')
		setenv("STRATA_BASE", base, 1);
}
