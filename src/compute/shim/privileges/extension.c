/*
 * Lets project owners create selected extensions that the installation's control files do not mark as `trusted`. The
 * script of a trusted extension runs as the bootstrap superuser, and the extension belongs to its creator. When
 * Postgres reads the control file of an extension that compute/admin/extensions.ts lists, the shim appends `trusted =
 * true`.
 *
 * The operator's additions are in the file STRATA_ALLOWED_FILE, which is read at each use, so that a change applies to
 * open sessions. It has a line NAME= for each extension. Text after the sign says why this build's version is unusable.
 */
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>

#include "privileges.h"

#define SUFFIX ".control"
#define MAX_CONTROL_BYTES 16384

static char trusted[4096]; /* the extensions to mark as trusted, each name enclosed in colons */
/* why extensions are rejected, as lines of name=reason; the last line has no name and is the default */
static char refusals[4096];
static char allowed_file[PATH_MAX], use_prefix[PATH_MAX], settings_query[4096];

static void take(const char *name, char *to, size_t size)
{
	const char *value = getenv(name);
	if (value != NULL && strlen(value) < size)
		strcpy(to, value);
}

void extension_load(void)
{
	take("STRATA_EXTENSIONS", trusted, sizeof trusted);
	take("STRATA_EXTENSION_REFUSALS", refusals, sizeof refusals);
	take("STRATA_ALLOWED_FILE", allowed_file, sizeof allowed_file);
	take("STRATA_USE_PREFIX", use_prefix, sizeof use_prefix);
	take("STRATA_SETTINGS_QUERY", settings_query, sizeof settings_query);
}

void extension_note_use(const char *name, const char *suffix)
{
	char path[PATH_MAX];
	if (use_prefix[0] == '\0' || snprintf(path, sizeof path, "%s%s%s", use_prefix, name, suffix) >= PATH_MAX)
		return;
	int fd = real.open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
	if (fd >= 0)
		real.close(fd);
}

const char *extension_settings_query(void) { return settings_query[0] == '\0' ? NULL : settings_query; }

/* Returns whether the operator's file lists the extension, and copies the rest of its line to `reason`. */
static bool is_listed(const char *name, size_t length, char *reason, size_t size)
{
	FILE *file = allowed_file[0] == '\0' ? NULL : real.fopen(allowed_file, "re");
	if (file == NULL)
		return false;
	char line[1024];
	bool is_found = false;
	while (!is_found && fgets(line, sizeof line, file) != NULL)
		is_found = strncmp(line, name, length) == 0 && line[length] == '=';
	fclose(file);
	if (is_found)
		snprintf(reason, size, "%.*s", (int)strcspn(line + length + 1, "\n"), line + length + 1);
	return is_found;
}

bool extension_is_allowed(const char *name)
{
	char reason[2];
	return is_listed(name, strlen(name), reason, sizeof reason) && reason[0] == '\0';
}

/*
 * Looks up the reason why an extension is not allowed, and writes it to `reason`. The extension's name is taken to be
 * the first quoted name in the error `message`.
 */
bool extension_refusal(const char *message, char *reason, size_t size)
{
	char line[300] = "\n=";
	const char *name = strchr(message, '"'), *found = NULL;
	size_t length = name == NULL ? 0 : strcspn(name + 1, "\"");
	if (length > 0 && length < sizeof line - 3) {
		if (is_listed(name + 1, length, reason, size))
			return reason[0] != '\0';
		snprintf(line, sizeof line, "\n%.*s=", (int)length, name + 1);
		found = strstr(refusals, line);
	}
	if (found == NULL)
		found = strstr(refusals, strcpy(line, "\n="));
	if (found == NULL)
		return false;
	found += strlen(line);
	snprintf(reason, size, "%.*s", (int)strcspn(found, "\n"), found);
	return true;
}

static bool is_trusted(const char *path)
{
	size_t length = strnlen(path, PATH_MAX), end = strlen(SUFFIX);
	if (trusted[0] == '\0' || length <= end || strcmp(path + length - end, SUFFIX) != 0)
		return false;
	const char *name = strrchr(path, '/');
	char wanted[256];
	if (name == NULL || (size_t)(path + length - name) >= sizeof wanted)
		return false;
	snprintf(wanted, sizeof wanted, ":%.*s:", (int)(path + length - end - name - 1), name + 1);
	if (strstr(trusted, wanted) != NULL || installed_is_main_control(path))
		return true;
	wanted[strlen(wanted) - 1] = '\0';
	return extension_is_allowed(wanted + 1);
}

FILE *extension_open(const char *path)
{
	if (!config.active || path == NULL || !is_trusted(path))
		return NULL;
	FILE *file = real.fopen(path, "r");
	if (file == NULL)
		return NULL;
	char text[MAX_CONTROL_BYTES];
	size_t length = fread(text, 1, sizeof text, file);
	fclose(file);
	/*
	 * The appended line overrides any earlier `trusted`, because the last setting in an extension's control file wins.
	 */
	static const char addition[] = "\ntrusted = true\n";
	FILE *shown = length == sizeof text ? NULL : fmemopen(NULL, length + sizeof addition, "w+");
	if (shown == NULL)
		return NULL;
	fwrite(text, 1, length, shown);
	fwrite(addition, 1, sizeof addition - 1, shown);
	rewind(shown);
	return shown;
}
