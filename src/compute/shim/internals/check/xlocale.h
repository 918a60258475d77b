/* conda-forge builds Postgres with an older glibc, so its c.h includes this header, which glibc 2.26 removed. */
