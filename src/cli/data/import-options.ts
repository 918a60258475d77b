/** Options of `strata import`, for both `--from` and `--pgdata`. */
import type { CommonOptions } from '../client/context.ts';

export interface ImportOptions extends CommonOptions {
  readonly pgdata?: string;
  readonly from?: string;
  readonly name?: string;
  readonly pgVersion?: string;
  readonly pgBuild?: string;
  readonly role?: string;
  readonly project?: string;
  readonly branch?: string;
  readonly database?: string;
  readonly intoNonempty: boolean;
  readonly pgDump?: string;
  /** False with `--no-roles`. */
  readonly roles: boolean;
  readonly keep: boolean;
}
