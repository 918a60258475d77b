/** The built-in psql as a process of its own, with the arguments and the environment of psql. */
import { exitWhenReaderStops } from '../client/standard-output.ts';
import { runShell } from './shell.ts';

exitWhenReaderStops();
process.exitCode = await runShell(process.argv.slice(2), process.env);
