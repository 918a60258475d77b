/**
 * API routes that import a database from a server or a dump file. A dump is uploaded in parts, so that no request takes
 * long.
 */
import type { Readable } from 'node:stream';
import type { DatabaseImportAdmin } from '../../../api/database-imports.ts';
import type { DatabaseImportOptions } from '../../../api/v2/imports.ts';
import { StrataError } from '../../../base/errors.ts';
import { HIDDEN_ERROR } from '../../access/access.ts';
import { requireAllowed } from '../../core/branch-traits.ts';
import { takeIfAccepted } from '../../core/consent.ts';
import { type ApiScope, apiOf } from '../../routes/serve.ts';

/**
 * Holds the stream of one part of an uploaded dump. The stream is in a private field to keep it out of the audit log,
 * which lists the public fields of a request body.
 */
class Part {
  readonly #stream: Readable;

  constructor(stream: Readable) {
    this.#stream = stream;
  }

  get stream(): Readable {
    return this.#stream;
  }
}

export function registerDatabaseImports({ server, serve, control }: ApiScope, imports: DatabaseImportAdmin): void {
  const { branches, operations, context } = control;
  serve('GET /database_imports', ({ access }) => ({
    imports: imports.list().map((status) => {
      const { error, project_id: projectId, branch_id: branchId = null } = status;
      const isHidden = error !== undefined && projectId !== undefined && !access.seesErrorsOf(projectId, branchId);
      return isHidden ? { ...status, error: HIDDEN_ERROR } : status;
    }),
  }));

  /** Returns the import's target branch, or undefined if the import creates a new project. */
  const targetOf = ({ project_id: projectId, branch_id: branchId }: DatabaseImportOptions) => {
    if (projectId === undefined) return undefined;
    const branch = branchId === undefined ? branches.defaultBranch(projectId) : branches.ready(projectId, branchId);
    requireAllowed(context.metadata, branch, 'import');
    return branch;
  };

  serve('POST /database_imports', ({ body }) => {
    const target = targetOf(body.import);
    const name = body.import.name ?? target?.name;
    if (name === undefined) {
      throw new StrataError(
        'bad-request',
        'the import has no target: specify name for a new project, or project_id and branch_id for an existing branch',
      );
    }
    // Only the running import can tell whether the risk applies.
    const acceptsOtherLocale = takeIfAccepted({ name: 'accept_other_locale', message: 'the locale can be replaced' });
    return { import: imports.begin({ ...body.import, name, branch_id: target?.id, acceptsOtherLocale }, operations) };
  });

  serve('DELETE /database_imports/:import', async ({ params }) => ({ import: await imports.cancel(params.import) }));

  server.register(async (binary) => {
    binary.addContentTypeParser('application/octet-stream', (_request, payload, done) => done(null, new Part(payload)));
    apiOf(binary, control).serve('PUT /database_imports/:import/dump', async ({ params, query, body }) => {
      if (!(body instanceof Part)) {
        throw new StrataError('bad-request', 'a dump part must be sent as application/octet-stream');
      }
      const place = { offset: Number(query.offset), size: Number(query.size) };
      return { import: await imports.receive(params.import, body.stream, place) };
    });
  });
}
