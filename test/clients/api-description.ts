/** Validates API responses against an OpenAPI document. */
import assert from 'node:assert/strict';
import { Ajv } from 'ajv';
import formats from 'ajv-formats';

const METHODS = new Set(['get', 'post', 'patch', 'put', 'delete']);

interface Response {
  readonly $ref?: string;
  readonly content?: { readonly 'application/json'?: { readonly schema: object } };
}
export interface ApiDocument {
  readonly paths: Readonly<Record<string, Readonly<Record<string, { readonly responses: Record<string, Response> }>>>>;
  readonly components: { readonly responses: Readonly<Record<string, Response>> };
}

export class ApiDescription {
  readonly #name: string;
  readonly #document: ApiDocument;
  readonly #operations: ReadonlyMap<string, Record<string, Response>>;
  readonly #ajv = new Ajv({ strict: false, allErrors: true, inlineRefs: false });
  readonly #validators = new Map<object, ReturnType<Ajv['compile']>>();

  /** `name` identifies the OpenAPI document in assertion messages. */
  constructor(name: string, document: ApiDocument) {
    this.#name = name;
    this.#document = document;
    this.#operations = new Map(
      Object.entries(document.paths).flatMap(([path, methods]) =>
        Object.entries(methods)
          .filter(([method]) => METHODS.has(method))
          .map(([method, { responses }]) => [`${method.toUpperCase()} ${withoutNames(path)}`, responses] as const),
      ),
    );
    (formats as unknown as (to: Ajv) => void)(this.#ajv);
    for (const format of ['int', 'uint64']) this.#ajv.addFormat(format, true);
    this.#ajv.addSchema({ $id: 'document', ...document });
  }

  /** Returns true if the document has the route. Parameter names are ignored, as in `GET /projects/{}/branches`. */
  has(method: string, route: string): boolean {
    return this.#operations.has(`${method} ${withoutNames(route)}`);
  }

  /**
   * Asserts that a response matches the document. `route` is the path template. A route that the document lacks passes.
   */
  assertResponse(method: string, route: string, status: number, body: unknown): void {
    const responses = this.#operations.get(`${method} ${withoutNames(route)}`);
    if (responses === undefined) return;
    const what = `${method} ${route} answered ${status}`;
    const own = responses[status];
    assert(own !== undefined || status >= 400, `${what}, and ${this.#name} ${Object.keys(responses).join(', ')}`);
    const response = own ?? responses['default']!;
    const { content } =
      response.$ref === undefined ? response : this.#document.components.responses[response.$ref.split('/').at(-1)!]!;
    const schema = content?.['application/json']?.schema;
    if (schema === undefined) return;
    const validate = this.#validators.get(schema) ?? this.#ajv.compile(absolute(schema) as object);
    this.#validators.set(schema, validate);
    assert(validate(body), `${what}: ${this.#ajv.errorsText(validate.errors)}\n${JSON.stringify(body, undefined, 2)}`);
  }
}

function absolute(schema: unknown): unknown {
  return JSON.parse(JSON.stringify(schema).replaceAll('"$ref":"#', '"$ref":"document#')) as unknown;
}

function withoutNames(path: string): string {
  return path.replaceAll(/\{[^}]*\}|:[^/]+/g, '{}');
}
