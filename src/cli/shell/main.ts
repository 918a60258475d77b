/**
 * Entry point that runs the built-in shell as a separate process. It takes psql's arguments and environment variables.
 */
import { exitWhenReaderStops } from '../client/standard-output.ts';
import { runShell } from './shell.ts';

exitWhenReaderStops();
process.exitCode = await runShell(process.argv.slice(2), process.env);
