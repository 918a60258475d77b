/* The range of supported Postgres majors, and the helper macros for the entries of layouts.h and symbols.h. */
#ifndef STRATA_INTERNALS_MACROS_H
#define STRATA_INTERNALS_MACROS_H

#define FIRST_MAJOR 15
#define LAST_MAJOR 19

#define BY_MAJOR(v15, v16, v17, v18, v19) \
	(server_major() >= 19   ? v19         \
	 : server_major() == 18 ? v18         \
	 : server_major() == 17 ? v17         \
	 : server_major() == 16 ? v16         \
	                        : v15)

/* Packs an SQLSTATE into six bits per character. The first character has the lowest bits. */
#define SQLSTATE(a, b, c, d, e) ((a - '0') | (b - '0') << 6 | (c - '0') << 12 | (d - '0') << 18 | (e - '0') << 24)

#endif
