/**
 * An error that ends a CLI command with a message for the user. Exit code 1 means that the command failed, and 2 that
 * the command line is invalid.
 */
export class CliError extends Error {
  readonly exitCode: 1 | 2;
  /**
   * The error code for JSON output. If the API rejected the request, it is the API's code. Otherwise, it is one of the
   * codes listed in docs/reference/cli-conventions.md.
   */
  readonly code: string | undefined;
  /** The API's full error response, if the API rejected the request. */
  readonly answer: unknown;

  constructor(
    message: string,
    exitCode: 1 | 2 = 1,
    options: ErrorOptions & { readonly code?: string; readonly answer?: unknown } = {},
  ) {
    super(message, options);
    this.name = 'CliError';
    this.exitCode = exitCode;
    this.code = options.code;
    this.answer = options.answer;
  }
}

/** For `catch`: yields undefined if the platform has no such object or route, and rethrows any other error. */
export function unlessNotFound(error: unknown): undefined {
  if (!(error instanceof CliError) || error.code !== 'NOT_FOUND') throw error;
}
