/** A server's certificate, including any intermediate certificates, and its key, both as PEM. */
export interface Certificate {
  readonly cert: string;
  readonly key: string;
}
