/** Asks a Postgres build for its ICU collations. Only initdb lists them, so this creates a temporary cluster. */
import type { IcuCollations } from '../../api/agent.ts';
import type { Launcher } from '../confinement/launch.ts';
import type { PostgresInstallation, UnixUser } from './installation.ts';
import { withScratchCluster } from './scratch-cluster.ts';
import { runSingleUser } from './single-user.ts';

const COLLATIONS = `SELECT collname || ' ' || collversion AS line FROM pg_collation WHERE collprovider = 'i'`;

export async function readIcuCollations(
  installation: PostgresInstallation,
  user: UnixUser | undefined,
  runDir: string,
  launcher: Launcher,
): Promise<IcuCollations> {
  const { values } = await withScratchCluster({ installation, user, runDir, launcher }, (session) =>
    runSingleUser(session, [COLLATIONS]),
  );
  return Object.fromEntries(values.map(([, line]) => line.split(' ') as [string, string]));
}
