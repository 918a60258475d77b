/*
 * Makes both sanitizers write their reports to files in REPORT_DIRECTORY (see sanitizers.ts). ASAN_OPTIONS cannot do
 * that, because a compute does not inherit the environment.
 */
#include <sanitizer/common_interface_defs.h>
#include <stdio.h>
#include <unistd.h>

void __ubsan_get_current_report_data(const char **kind, const char **message, const char **file, unsigned *line,
                                     unsigned *column, char **address);

const char *__asan_default_options(void)
{
	return "verify_asan_link_order=0:detect_leaks=0:allocator_may_return_null=1:quarantine_size_mb=4";
}

/* The option log_path would call the shim's mkdir before AddressSanitizer is initialized. */
void __asan_on_error(void) { __sanitizer_set_report_path(REPORT_DIRECTORY "/address"); }

/* GCC's UBSan ignores that path when it runs together with AddressSanitizer. */
void __ubsan_on_report(void)
{
	const char *kind, *message, *file;
	unsigned line, column;
	char *address, path[sizeof REPORT_DIRECTORY + 32];

	__ubsan_get_current_report_data(&kind, &message, &file, &line, &column, &address);
	snprintf(path, sizeof path, "%s/undefined.%d", REPORT_DIRECTORY, getpid());
	FILE *report = fopen(path, "a");
	if (report == NULL)
		_exit(2);
	fprintf(report, "%s:%u: %s\n", file, line, message);
	fclose(report);
}
