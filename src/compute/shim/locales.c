/*
 * Finds the locale that Strata has compiled for a host that lacks it (process/provided-locale.ts). A permanent LOCPATH
 * would hide the host's own locales, because the C library then ignores its locale archive. So LOCPATH is set only to
 * repeat a call that has failed. Postgres loads locales on its main thread only.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <locale.h>
#include <stdlib.h>
#include <string.h>

#include "shim.h"

#define NEXT(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

/* Returns false if a second attempt is useless. Otherwise the caller must pass `saved` to end_retry. */
static bool begin_retry(const char *name, char **saved)
{
	const char *directory = getenv("PROVIDED_LOCPATH");
	const char *own = getenv("LOCPATH");
	if (directory == NULL || name == NULL || strstr(name, "en_US.") == NULL)
		return false;
	*saved = own == NULL ? NULL : strdup(own);
	if (own != NULL && *saved == NULL)
		return false;
	setenv("LOCPATH", directory, 1);
	return true;
}

static void end_retry(char *saved)
{
	int error = errno;
	if (saved == NULL)
		unsetenv("LOCPATH");
	else
		setenv("LOCPATH", saved, 1);
	free(saved);
	errno = error;
}

EXPORT char *setlocale(int category, const char *name)
{
	char *saved;
	char *result = NEXT(setlocale)(category, name);
	if (result != NULL || !begin_retry(name, &saved))
		return result;
	result = NEXT(setlocale)(category, name);
	end_retry(saved);
	return result;
}

EXPORT locale_t newlocale(int mask, const char *name, locale_t base)
{
	char *saved;
	locale_t result = NEXT(newlocale)(mask, name, base);
	if (result != (locale_t)0 || !begin_retry(name, &saved))
		return result;
	result = NEXT(newlocale)(mask, name, base);
	end_retry(saved);
	return result;
}
