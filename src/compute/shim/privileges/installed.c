/*
 * Shows Postgres the extensions of "strata extensions install" as if they were part of its build, which may be
 * read-only. A file that is missing from the build's library or extension directory is looked up in each package, and a
 * listing of the extension directory continues in the packages. Nothing is cached, so a running server sees a package
 * as soon as it is installed. A build's own extension hides the package of that name. This also works without a page
 * map, as under pg_upgrade.
 *
 * STRATA_COMPILED_DIR has `lib` and `share` of the extensions that the operator has compiled for this build. Its files
 * hide the build's own, as "make install" would replace them.
 *
 * STRATA_PACKAGES_DIR is the package directory of this major (packages/directories.ts). STRATA_PACKAGES has a line
 * NAME=HINT for each package. The hint is added to the error of a statement that needs the package when it is not
 * installed.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <unistd.h>

#include "privileges.h"

#define MAX_PACKAGES 16
/*
 * MAX_LISTINGS is the number of listings of the extension directory that can be open at once. Postgres needs at most
 * two. CONTROL_DIRECTORY is the path of the extension directory within a package.
 */
#define MAX_LISTINGS 8
#define CONTROL_DIRECTORY "share/extension"

static const char *root, *compiled;
static const char *packages[MAX_PACKAGES], *hints[MAX_PACKAGES];
static int package_count;
static char share_directory[MAXPGPATH], extension_directory[MAXPGPATH + sizeof "/extension"];

static struct listing {
	DIR *own;         /* the directory handle that Postgres holds; NULL if this listing slot is free */
	DIR *added;       /* the extension directory of the package that is being listed */
	int next_package; /* -1 stands for the compiled extensions */
} listings[MAX_LISTINGS];

void installed_load(void)
{
	const char *directory = getenv("STRATA_PACKAGES_DIR"), *names = getenv("STRATA_PACKAGES");
	if (directory == NULL || directory[0] != '/' || names == NULL || names[0] == '\0' || get_share_path == NULL)
		return;
	root = strdup(directory);
	const char *own = getenv("STRATA_COMPILED_DIR");
	compiled = own == NULL ? NULL : strdup(own);
	for (char *rest = strdup(names); root != NULL && rest != NULL && package_count < MAX_PACKAGES; package_count++) {
		char *line = strsep(&rest, "\n");
		packages[package_count] = strsep(&line, "=");
		hints[package_count] = line == NULL ? "" : line;
	}
}

/*
 * Returns true if there are extension packages and Postgres has located its installation directories. The first time
 * that this holds, it also sets `extension_directory`.
 */
static bool knows_directories(void)
{
	if (package_count == 0 || pkglib_path[0] == '\0')
		return false;
	if (extension_directory[0] == '\0') {
		get_share_path(my_exec_path, share_directory);
		snprintf(extension_directory, sizeof extension_directory, "%s/extension", share_directory);
	}
	return true;
}

static bool exists(const char *path)
{
	int error = errno;
	bool found = real.access(path, F_OK) == 0;
	errno = error;
	return found;
}

static bool is_in_build(const char *name, const char *suffix)
{
	char path[PATH_MAX];
	snprintf(path, sizeof path, "%s/%s%s", extension_directory, name, suffix);
	return exists(path);
}

/*
 * Returns whether the installed extension package has the file, and stores the file's path in `path`, which has
 * PATH_MAX bytes.
 */
static bool find_in_package(const char *package, const char *directory, const char *name, char *path)
{
	return snprintf(path, PATH_MAX, "%s/%s/%s/%s", root, package, directory, name) < PATH_MAX && exists(path) &&
	       !is_in_build(package, ".control");
}

static bool is_directly_in(const char *directory, const char *path)
{
	size_t length = strlen(directory);
	return strncmp(path, directory, length) == 0 && strrchr(path, '/') == path + length;
}

/* Returns whether a compiled file stands for this path of the build, and stores its path in `found`. */
static bool find_compiled(const char *path, char *found)
{
	size_t length = strlen(share_directory);
	bool is_library = is_directly_in(pkglib_path, path);
	if (compiled == NULL || (!is_library && (strncmp(path, share_directory, length) != 0 || path[length] != '/')))
		return false;
	return snprintf(found, PATH_MAX, "%s/%s%s", compiled, is_library ? "lib" : "share",
	                is_library ? strrchr(path, '/') : path + length) < PATH_MAX &&
	       exists(found);
}

const char *installed_path(const char *path)
{
	static __thread char found[PATH_MAX];
	if (path == NULL || path[0] != '/' || !knows_directories())
		return path;
	if (find_compiled(path, found))
		return found;
	bool is_library = is_directly_in(pkglib_path, path);
	if ((!is_library && !is_directly_in(extension_directory, path)) || exists(path))
		return path;
	for (int i = 0; i < package_count; i++)
		if (find_in_package(packages[i], is_library ? "lib" : CONTROL_DIRECTORY, strrchr(path, '/') + 1, found))
			return found;
	return path;
}

bool installed_is_main_control(const char *path)
{
	char control[PATH_MAX];
	for (int i = 0; i < package_count; i++) {
		snprintf(control, sizeof control, "%s/%s/" CONTROL_DIRECTORY "/%s.control", root, packages[i], packages[i]);
		if (strcmp(path, control) == 0)
			return true;
	}
	return false;
}

/*
 * Wraps dlopen to find the libraries of installed extension packages. The real dlopen must be reached by a tail call,
 * so that glibc sees the original caller and not the shim. For a name without a slash, glibc searches the run path of
 * the calling library.
 */
EXPORT void *dlopen(const char *path, int flags)
{
	ready();
	if (path != NULL && knows_directories() && is_directly_in(pkglib_path, path))
		extension_note_use(strrchr(path, '/') + 1, "");
	return real.dlopen(installed_path(path), flags);
}

/* --- listing the extension directory --- */

static struct listing *listing_of(const DIR *own)
{
	for (int i = 0; i < MAX_LISTINGS; i++)
		if (listings[i].own == own)
			return &listings[i];
	return NULL;
}

DIR *installed_opendir(const char *path)
{
	char found[PATH_MAX];
	/* A control file can name a directory of its own for its scripts. */
	if (knows_directories() && strcmp(path, extension_directory) != 0 && find_compiled(path, found))
		return real.opendir(found);
	DIR *own = real.opendir(path);
	struct listing *slot =
	    own != NULL && knows_directories() && strcmp(path, extension_directory) == 0 ? listing_of(NULL) : NULL;
	if (slot != NULL)
		*slot = (struct listing){.own = own, .next_package = -1};
	return own;
}

static bool is_compiled(const char *name)
{
	char path[PATH_MAX], found[PATH_MAX];
	snprintf(path, sizeof path, "%s/%s", extension_directory, name);
	return find_compiled(path, found);
}

static struct dirent *next_added(struct listing *listing)
{
	for (;;) {
		if (listing->added != NULL) {
			for (struct dirent *entry; (entry = real.readdir(listing->added)) != NULL;)
				if (!is_in_build(entry->d_name, "") && (listing->next_package == 0 || !is_compiled(entry->d_name)))
					return entry;
			real.closedir(listing->added);
			listing->added = NULL;
		}
		if (listing->next_package == package_count)
			return NULL;
		char path[PATH_MAX];
		int index = listing->next_package++;
		if (index < 0 ? find_compiled(extension_directory, path)
		              : find_in_package(packages[index], CONTROL_DIRECTORY, "", path))
			listing->added = real.opendir(path);
	}
}

EXPORT struct dirent *readdir(DIR *directory)
{
	ready();
	struct dirent *entry = real.readdir(directory);
	struct listing *listing = entry == NULL ? listing_of(directory) : NULL;
	return listing == NULL ? entry : next_added(listing);
}
EXPORT struct dirent64 *readdir64(DIR *directory) { return (struct dirent64 *)readdir(directory); }

EXPORT int closedir(DIR *directory)
{
	ready();
	struct listing *listing = listing_of(directory);
	if (listing != NULL) {
		if (listing->added != NULL)
			real.closedir(listing->added);
		*listing = (struct listing){0};
	}
	return real.closedir(directory);
}

/* --- error hints for missing packages --- */

/*
 * Returns the index of the extension package that the first quoted name in an error message belongs to, or -1. Examples
 * of such names are "vector", "postgis_raster" and "$libdir/postgis-3".
 */
static int package_named_in(const char *message)
{
	const char *name = strchr(message, '"');
	if (name == NULL)
		return -1;
	for (const char *at = ++name; *at != '\0' && *at != '"'; at++)
		if (*at == '/')
			name = at + 1;
	for (int i = 0; i < package_count; i++) {
		size_t length = strlen(packages[i]);
		if (strncmp(name, packages[i], length) == 0 && strchr("\"_-.", name[length]) != NULL)
			return i;
	}
	return -1;
}

/*
 * Suggests the extension package that the user probably meant. It takes the first quoted name in an error message, and
 * compares it with the package names, ignoring case and a prefix "pg" or "pg_". For example, "pgvector" gives "vector",
 * and "PostGIS" gives "postgis".
 */
static const char *package_meant_in(const char *message)
{
	const char *name = strchr(message, '"');
	if (name++ == NULL)
		return NULL;
	if (strncasecmp(name, "pg", 2) == 0)
		name += name[2] == '_' ? 3 : 2;
	for (int i = 0; i < package_count; i++) {
		size_t length = strlen(packages[i]);
		if (strncasecmp(name, packages[i], length) == 0 && name[length] == '"')
			return packages[i];
	}
	return NULL;
}

bool installed_hint(const char *source_file, const char *message_id, const char *message, char *hint, size_t size)
{
	bool is_from_loader = source_file != NULL && strcmp(source_file, "dfmgr.c") == 0;
	bool is_missing = strcmp(message_id, is_from_loader ? "could not access file \"%s\": %m"
	                                                    : "extension \"%s\" is not available") == 0;
	if (!is_missing && strcmp(message_id, "could not load library \"%s\": %s") != 0)
		return false;
	char path[PATH_MAX];
	int index = knows_directories() ? package_named_in(message) : -1;
	const char *package = index < 0 ? NULL : packages[index],
	           *meant = index < 0 && !is_from_loader ? package_meant_in(message) : NULL;
	bool is_installed = package != NULL && find_in_package(package, "lib", "", path);
	if (!is_missing && !is_installed)
		return false;
	if (!is_missing)
		snprintf(hint, size,
		         "If %s was installed after this endpoint started, restart the endpoint with \"strata endpoints "
		         "suspend BRANCH\". "
		         "With a distribution's Postgres, install the distribution's package instead.",
		         package);
	else if (package != NULL && !is_installed && !is_in_build(package, ".control"))
		snprintf(hint, size, "%s", hints[index]);
	else if (meant != NULL)
		snprintf(hint, size, "Perhaps you meant the extension \"%s\".", meant);
	else
		snprintf(hint, size,
		         "The extension is not installed on this host. \"strata extensions\" lists those that are available or "
		         "can be installed. "
		         "Others need the distribution's package, or \"strata extensions install DIRECTORY\".");
	return true;
}
