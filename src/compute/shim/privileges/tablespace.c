/*
 * No tablespaces. A branch has one store, and a pageserver that meets the WAL record of a tablespace can take no more of that branch. So the statement is
 * refused where it would write it.
 *
 * Before the record CREATE TABLESPACE makes directories (create_tablespace_directories in commands/tablespace.c): pg_tblspc/OID for a tablespace in place, PG_... in the
 * location of any other. Nothing else makes such ones. Users may not create tablespaces; whoever may is the platform's own superuser.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <string.h>

#include "../server.h"
#include "../shim.h"

static bool is_tablespace(const char *path)
{
	const char *name = strrchr(path, '/');
	return strncmp(path, "pg_tblspc/", 10) == 0 || strncmp(name == NULL ? path : name + 1, "PG_", 3) == 0;
}

EXPORT int mkdir(const char *path, mode_t mode)
{
	if (config.active && is_tablespace(path) && errstart != NULL && errstart(ERROR, NULL)) {
		errcode(ERRCODE_FEATURE_NOT_SUPPORTED);
		errmsg("tablespaces are not supported: all tables of a branch share one store");
		errhint("Omit the tablespace.");
		errfinish(__FILE__, __LINE__, __func__); /* does not return */
	}
	return ((__typeof__(&mkdir))dlsym(RTLD_NEXT, "mkdir"))(path, mode);
}
