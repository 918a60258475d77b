/** Helpers that replace the password or the database in a connection string. */
export function withPassword(uri, password) {
  const url = new URL(uri);
  url.password = password;
  return url.href;
}

export function withDatabase(uri, name) {
  const url = new URL(uri);
  url.pathname = `/${name}`;
  return url.href;
}
