// The types of the console. `#openapi` is generated from the node's OpenAPI document by `./verify console`.

import type { components, paths } from "#openapi";

export type Schemas = components["schemas"];
export type Method = "get" | "post" | "put" | "patch" | "delete";

/** The paths that have an operation with this method. */
export type PathWith<M extends Method> = {
  [P in keyof paths]: paths[P][M] extends { responses: unknown } ? P : never;
}[keyof paths];

type InPath<O> = O extends { parameters: { path: infer P } } ? { path: P } : { path?: never };
type InQuery<O> = O extends { parameters: { query: infer Q } }
  ? { query: Q }
  : O extends { parameters: { query?: infer Q } }
    ? { query?: Q }
    : never;
type InBody<O> = O extends { requestBody?: { content: { "application/json": infer B } } }
  ? { body?: B }
  : O extends { requestBody?: { content: { "application/octet-stream": unknown } } }
    ? { body: Blob }
    : { body?: never };
type Content<R> = R extends { content: { "application/json": infer B } }
  ? B
  : R extends { content: { "text/csv": string } }
    ? string
    : undefined;

/** Takes one operation at a time: the product of three unions over all operations is too large for the compiler. */
type InputOf<O> = O extends unknown ? InPath<O> & InQuery<O> & InBody<O> & { bearer?: string } : never;

export type Input<M extends Method, P extends keyof paths> = InputOf<paths[P][M]>;

export type Output<M extends Method, P extends keyof paths> = paths[P][M] extends { responses: infer R }
  ? Content<R[keyof R & (200 | 201 | 204)]>
  : never;

/** What an element can contain. Strings are always shown as text. */
export type Child = Node | string | number | false | null | undefined | Child[];

export type Tone = "good" | "warning" | "bad" | "plain";

/** A heading, the cell of an item, and how the cell is set. */
export type Column<T> = [string, (item: T) => Child, ("number" | "text" | "actions")?];

/** The parameters of an address. Those that are empty are left out. */
export type Parameters = Record<string, string | null | undefined>;

/** What a page knows of its address and its reader. */
export interface View {
  caller: Schemas["Caller"];
  /** Empty on the pages of the operator. */
  tenant: string;
  /** A parameter of the address; empty if it is missing. */
  get(name: string): string;
  /** Whether the caller has at least this role. It only decides what is offered: the API checks the rights. */
  may(role: Schemas["Role"]): boolean;
  /** The address of a page of the same tenant. */
  href(page: string, parameters?: Parameters): string;
  /** Shows this page again, with these parameters. */
  go(parameters: Parameters): void;
  /** Puts these parameters into the address, and leaves the page as it is. */
  remember(parameters: Parameters): void;
  /** Aborted when the reader leaves the page. */
  signal: AbortSignal;
}

export interface Route {
  name: string;
  title: string;
  /** The lowest role that gets an entry in the menu. */
  role?: Schemas["Role"];
  /** The entry of the menu that stands for a page without one. */
  parent?: string;
  load(): Promise<{ render(view: View): Child }>;
}

export interface Editor {
  element: Child;
  /** The new value, or a promise of it. Undefined keeps the field, and null removes it. */
  read(): unknown;
}

/** The value is undefined if the field is not set. */
export interface FieldType<T> {
  show(value: T | undefined): Child;
  edit(label: string, value: T | undefined, hint?: string): Editor;
}

/** A label, a type, and a default or an example. */
export type Field = [string, FieldType<unknown>, string?];

/** Makes the type check fail if the API has a field that the console lacks, or the reverse. */
export type FieldsOf<S extends keyof Schemas> = Record<keyof Schemas[S], Field>;

export interface Form {
  /** The value of the field `kind` that selects this form. */
  kind?: string;
  help: string;
  fields: Record<string, Field>;
}

/** An object or a plan. */
export type Item = Pick<Schemas["TenantObject"], "name" | "fields"> & Partial<Schemas["TenantObject"]>;

type Named = { tenant: string; name: string };

/** The operations of a kind. */
export interface Store {
  list(tenant: string, after?: string): Promise<{ items: Item[]; next?: string | null }>;
  get(path: Named): Promise<Item>;
  put(path: Named, fields: Record<string, unknown>, query?: { end_sessions?: boolean }): Promise<Partial<Item>>;
  remove(path: Named): Promise<unknown>;
}

export interface Kind {
  title: string;
  noun: string;
  about: string;
  /** What a deletion causes. */
  onDelete: string;
  store: Store;
  forms: [Form, ...Form[]];
  /** Only the operator adds and deletes one. */
  isGranted?: boolean;
  /** A tenant has at most one, without a name. */
  isSingle?: boolean;
  /** The API does not keep the fields that a request leaves out. */
  isReplaced?: boolean;
  /** The label of the box that ends the sessions of the clients that it refuses. */
  endsSessions?: string;
  /** The nodes report its problem and its last error. */
  hasState?: boolean;
  /** The headings of its successes and failures. */
  counts?: [string, string];
  /** The features without which it cannot be added, or lacks some fields. */
  needs?: (keyof Schemas["Features"])[];
  /** What an admin needs before adding one. */
  guide?(view: View): Child;
}
