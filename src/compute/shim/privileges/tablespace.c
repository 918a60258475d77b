/*
 * Rejects CREATE TABLESPACE. A branch has a single store, and a pageserver that meets a tablespace's WAL record can
 * ingest no more of that branch. The statement must therefore fail before it writes the record.
 *
 * CREATE TABLESPACE first creates directories (create_tablespace_directories in commands/tablespace.c): pg_tblspc/OID
 * for an in-place tablespace, and PG_... in the location of any other. Nothing else creates such directories, so the
 * shim raises the error in mkdir. Only the platform's superuser can get this far, because users may not create
 * tablespaces.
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
		errfinish(__FILE__, __LINE__, __func__);
	}
	return ((__typeof__(&mkdir))dlsym(RTLD_NEXT, "mkdir"))(path, mode);
}
