/*
 * The control file, global/pg_control. A data directory that lacks pages lacks this file too: it lies elsewhere, and the shim shows it to Postgres under its
 * own name.
 *
 * So no Postgres runs there without the shim. Its tables would read as zeroes, and what it wrote would take the place of rows that were committed; but
 * the first thing that every Postgres looks for, before it writes anything, is its control file (checkControlFile in postmaster.c; in single-user mode, with
 * no more than its lock file written, ReadControlFile in xlog.c). Nothing can race with that, and it does not matter why the shim is not there:
 * the dynamic linker passes over a library that it cannot load, and over all of them when the program has more rights than its user.
 */
#include <string.h>

#include "../shim.h"

#define CONTROL_FILE "global/pg_control"

const char *control_path(const char *path)
{
	if (!config.active || path == NULL)
		return path;
	size_t length = strnlen(path, PATH_MAX), least = strlen(CONTROL_FILE);
	if (length < least || strcmp(path + length - least, CONTROL_FILE) != 0)
		return path;
	return map_is_file(path, CONTROL_FILE) ? config.control_file : path;
}
