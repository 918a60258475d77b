/** An HTTP client that keeps cookies and submits forms with their CSRF token. */
import assert from 'node:assert/strict';

type Fields = Readonly<Record<string, string | number | readonly (string | number)[]>>;

const TOKEN = /name="(authenticity_token|csrfmiddlewaretoken|_csrf|wpLoginToken)"[^>]* value="([^"]+)"/;
const ERRORS = /(?:id="errorExplanation"|id="flash_error"|class="errorlist|class="errornote")[^]{0,400}/;

export class Browser {
  readonly origin: string;
  readonly #cookies = new Map<string, string>();

  constructor(origin: string) {
    this.origin = origin;
  }

  /** Does not follow redirects, so that a redirect to the login page does not count as success. */
  async request(path: string, body?: URLSearchParams): Promise<{ status: number; text: string }> {
    const response = await fetch(this.origin + path, {
      redirect: 'manual',
      headers: { cookie: [...this.#cookies.values()].join('; ') },
      ...(body !== undefined && { method: 'POST', body }),
    });
    for (const cookie of response.headers.getSetCookie()) {
      this.#cookies.set(cookie.split('=')[0]!, cookie.split(';')[0]!);
    }
    return { status: response.status, text: await response.text() };
  }

  async page(path: string): Promise<string> {
    const { status, text } = await this.request(path);
    assert.equal(status, 200, `GET ${path} returned ${status}`);
    return text;
  }

  /** Opens `formPath`, and posts the fields to `action`. The application must accept them with a redirect. */
  async submit(formPath: string, action: string, fields: Fields): Promise<void> {
    const form = await this.page(formPath);
    // The token of a Rails form fits only that form, but the one in the page's head fits all of them.
    const pageToken = /name="csrf-token" content="([^"]+)"/.exec(form)?.[1];
    const [, name = 'authenticity_token', formToken = ''] = TOKEN.exec(form) ?? [];
    const body = new URLSearchParams({ [name]: pageToken ?? formToken });
    for (const [key, values] of Object.entries(fields)) {
      for (const value of [values].flat()) body.append(key, String(value));
    }
    const { status, text } = await this.request(action, body);
    assert(status === 302 || status === 303, `POST ${action} returned ${status}: ${ERRORS.exec(text)?.[0] ?? ''}`);
  }
}
