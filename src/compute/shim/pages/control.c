/*
 * Redirects the control file, global/pg_control. A data directory with absent pages has no control file. The file is
 * stored elsewhere, and the shim shows it to Postgres under the usual name.
 *
 * This prevents Postgres from running without the shim, in which case it would read tables as zeros and overwrite
 * committed rows. Postgres looks for its control file before it writes anything (checkControlFile in postmaster.c). In
 * single-user mode, it writes only its lock file first (ReadControlFile in xlog.c). The protection has no race, and
 * does not depend on why the shim is missing. For example, the dynamic linker skips a library that it cannot load, and
 * ignores LD_PRELOAD for a program with elevated privileges.
 */
#include <string.h>

#include "pages.h"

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
