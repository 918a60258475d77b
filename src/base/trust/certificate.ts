/** A server's certificate, with those between it and its authority if there are any, and its key, both as PEM. */
export interface Certificate {
  readonly cert: string;
  readonly key: string;
}
