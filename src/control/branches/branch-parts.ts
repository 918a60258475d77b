/** The parts of the control plane that every feature built on branches uses. */
import type { ControlContext } from '../core/context.ts';
import type { Catalog } from '../endpoints/catalog.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import type { Branches } from './branches.ts';

export interface BranchParts {
  readonly context: ControlContext;
  readonly catalog: Catalog;
  readonly branches: Branches;
  readonly endpoints: Endpoints;
}
