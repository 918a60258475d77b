MODULES = sample
EXTENSION = sample
DATA = sample--1.0.sql sample--1.0--1.1.sql
PG_CONFIG = pg_config
PGXS := $(shell $(PG_CONFIG) --pgxs)
include $(PGXS)

# PGXS uses awk for a library with SHLIB_EXPORTS, such as pg_repack's. The host may lack gawk.
all: check-awk
check-awk:
	$(AWK) 'BEGIN {}'
