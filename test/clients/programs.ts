/**
 * Detects external programs that the repository does not install. A test that needs a missing one is skipped, with a
 * message that says what to install:
 *
 *   test('…', { skip: noPsql }, …)
 */
import { existsSync } from 'node:fs';

export const noPsql = !isOnPath('psql') && 'there is no psql: apt install postgresql-client';

export const noPgbench = !isOnPath('pgbench') && 'there is no pgbench: apt install postgresql';

export const noHaproxy = !existsSync('/usr/sbin/haproxy') && 'there is no HAProxy: apt install haproxy';

export const NGINX = '/usr/sbin/nginx';

export const noNginx = !existsSync(NGINX) && 'there is no nginx: apt install nginx';

export const noMake = !isOnPath('make') && 'there is no make: apt install make';

export const noGit = !isOnPath('git') && 'there is no git: apt install git';

/** Debian 12's Postgres build, which includes all client programs. */
export const DEBIAN_BIN_DIR = '/usr/lib/postgresql/15/bin';

export const noDebianPostgres =
  !existsSync(`${DEBIAN_BIN_DIR}/postgres`) && `there is no ${DEBIAN_BIN_DIR}/postgres: apt install postgresql-15`;

/**
 * Reasons to skip a test because an extension is not installed for Debian's Postgres. Each is false if the extension is
 * installed.
 */
export const noDebianPostgis =
  !existsSync('/usr/share/postgresql/15/extension/postgis.control') &&
  'there is no PostGIS: apt install postgresql-15-postgis-3';

export const noDebianCron =
  !existsSync('/usr/share/postgresql/15/extension/pg_cron.control') &&
  'there is no pg_cron: apt install postgresql-15-cron';

const missingExtension = ['pg_cron', 'pg_partman', 'pgaudit', 'pg_repack', 'hypopg', 'pgtap', 'postgis'].find(
  (name) => !existsSync(`/usr/share/postgresql/15/extension/${name}.control`),
);
export const noDebianExtensions =
  missingExtension !== undefined && `there is no ${missingExtension}: .ci/install lists Debian's packages`;

/** conda-forge's Postgres build. */
export const CONDA_BIN_DIR = '/opt/postgres-18/bin';

export const noCondaPostgres =
  !existsSync(`${CONDA_BIN_DIR}/postgres`) &&
  `there is no ${CONDA_BIN_DIR}/postgres: micromamba create -p /opt/postgres-18 -c conda-forge postgresql=18`;

/** False if conda-forge's Postgres has pgvector. Otherwise, the message with which tests that need it are skipped. */
export const noCondaPgvector =
  !existsSync('/opt/postgres-18/share/extension/vector.control') &&
  'there is no pgvector: micromamba install -p /opt/postgres-18 -c conda-forge pgvector';

/** The majors that a source can have, and a branch cannot. */
export const OLDER_VERSIONS = [13, 14] as const;

export const olderBinDir = (version: number) => `/opt/postgres-${version}/bin`;

export const noOlderPostgres = (version: number) =>
  !existsSync(`${olderBinDir(version)}/postgres`) &&
  `there is no Postgres ${version}: micromamba create -p /opt/postgres-${version} -c conda-forge postgresql=${version}`;

export const PATRONI = '/usr/bin/patroni';

export const noPatroni =
  ![PATRONI, '/usr/lib/python3/dist-packages/pysyncobj'].every((path) => existsSync(path)) &&
  'there is no Patroni: apt install patroni python3-pysyncobj';

/** MinIO, an S3 server, from conda-forge. */
export const MINIO = '/opt/minio/bin/minio';

export const noMinio =
  !existsSync(MINIO) && `there is no ${MINIO}: micromamba create -p /opt/minio -c conda-forge minio-server`;

export const noRclone = !isOnPath('rclone') && 'there is no rclone: apt install rclone';

/** Helm from conda-forge. STRATA_TEST_HELM selects another binary, such as Helm 3. */
export const HELM = process.env['STRATA_TEST_HELM'] ?? '/opt/helm/bin/helm';

export const noHelm =
  !existsSync(HELM) && `there is no ${HELM}: micromamba create -p /opt/helm -c conda-forge kubernetes-helm`;

export const ACTIONLINT = '/opt/actionlint/bin/actionlint';

export const noActionlint =
  !existsSync(ACTIONLINT) &&
  `there is no ${ACTIONLINT}: micromamba create -p /opt/actionlint -c conda-forge actionlint shellcheck`;

/** The headers, libraries and dynamic linker of the oldest supported glibc, from conda-forge. */
export const OLDEST_SYSROOT = '/opt/glibc-2.28/x86_64-conda-linux-gnu/sysroot';

export const noOldestSysroot =
  (process.arch !== 'x64' || !isOnPath('gcc') || !existsSync(OLDEST_SYSROOT)) &&
  'there is no gcc for x64 with glibc 2.28: micromamba create -p /opt/glibc-2.28 -c conda-forge sysroot_linux-64=2.28';

export const noKerberos =
  !existsSync('/usr/sbin/krb5kdc') && 'there is no krb5kdc: apt install krb5-kdc krb5-admin-server krb5-user';

/** Debian's Python, because other builds do not find Debian's Python packages. */
export const DEBIAN_PYTHON = '/usr/bin/python3';

export const noPsycopg =
  !existsSync('/usr/lib/python3/dist-packages/psycopg') && 'there is no psycopg 3: apt install python3-psycopg';

/** Debian 12 has Django 3.2, which needs psycopg 2. */
export const noDjango =
  ['django', 'psycopg2'].some((name) => !existsSync(`/usr/lib/python3/dist-packages/${name}`)) &&
  'there is no Django: apt install python3-django python3-psycopg2';

/** Debian's Ruby, because other builds do not find Debian's Ruby packages. */
export const DEBIAN_RUBY = '/usr/bin/ruby';

export const noActiveRecord =
  ['ruby-activerecord', 'ruby-pg'].some((name) => !existsSync(`/usr/share/doc/${name}`)) &&
  'there is no Active Record: apt install ruby-activerecord ruby-pg';

export const PGJDBC = '/usr/share/java/postgresql.jar';

export const noPgjdbc =
  (!existsSync(PGJDBC) || !isOnPath('javac')) &&
  'there is no pgjdbc: apt install libpostgresql-jdbc-java default-jdk-headless';

export const noPromtool =
  !isOnPath('promtool') && 'there is no promtool: apt install --no-install-recommends prometheus';

export const noChromium =
  !isOnPath('chromium-headless-shell') && 'there is no chromium-headless-shell: apt install chromium-headless-shell';

function isOnPath(program: string): boolean {
  return (process.env['PATH'] ?? '').split(':').some((directory) => existsSync(`${directory}/${program}`));
}
