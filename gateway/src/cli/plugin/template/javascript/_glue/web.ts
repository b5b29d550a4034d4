// The web APIs that libraries expect and QuickJS lacks.
import "./tasks.ts";
import "core-js/stable/promise";
import "core-js/stable/url";
import * as polyfill from "@kayahr/text-encoding/no-encodings";
import "@kayahr/text-encoding/encodings/utf-8";
import http from "nostr-gateway:plugin/http@0.5.0";
import random from "wasi:random/random@0.2.0";

// The polyfill would use up a call's time on a long note, so the common cases use QuickJS's native URI functions.
class TextEncoder extends polyfill.TextEncoder {
  encode(text = "") {
    const binary = unescape(encodeURIComponent(String(text).toWellFormed()));
    return (Uint8Array as any).fromBase64(btoa(binary));
  }
}

class TextDecoder extends polyfill.TextDecoder {
  #streams = false;

  decode(bytes?: any, options?: TextDecodeOptions): string {
    this.#streams ||= Boolean(options?.stream);
    try {
      // 0xef may begin a byte order mark.
      if (!this.#streams && bytes[0] !== 0xef) return decodeURIComponent(escape(atob(bytes.toBase64())));
    } catch {
      // Invalid UTF-8, or not a Uint8Array.
    }
    return super.decode(bytes, options);
  }
}

function getRandomValues<T extends ArrayBufferView>(array: T): T {
  new Uint8Array(array.buffer, array.byteOffset, array.byteLength).set(random.getRandomBytes(array.byteLength));
  return array;
}

interface Options {
  method?: string;
  headers?: Record<string, string> | [string, string][];
  body?: string | URLSearchParams | Uint8Array | null;
  redirect?: RequestRedirect;
}

async function fetch(url: string | URL, { method = "GET", headers = {}, body, redirect = "follow" }: Options = {}) {
  let response;
  try {
    response = http.send({
      method: method.toUpperCase(),
      url: String(url),
      headers: (Array.isArray(headers) ? headers : Object.entries(headers)).map(([name, value]) => [name, `${value}`]),
      body: body instanceof Uint8Array ? body : new TextEncoder().encode(String(body ?? "")),
      followRedirects: redirect === "follow",
    });
  } catch (error: any) {
    throw new TypeError(`fetch failed: ${error.payload?.val ?? error}`, { cause: error.payload });
  }
  const { status } = response;
  const [fields, bytes] = [new Map(response.headers), new Uint8Array(response.body)];
  return {
    status,
    ok: status >= 200 && status < 300,
    headers: { get: (name: string) => fields.get(name.toLowerCase()) ?? null },
    arrayBuffer: async () => bytes.buffer,
    text: async () => new TextDecoder().decode(bytes),
    json: async () => JSON.parse(new TextDecoder().decode(bytes)),
  };
}

Object.assign(globalThis, { TextDecoder, TextEncoder, fetch, crypto: { getRandomValues } });
// QuickJS's generator is seeded during the build, so all instances would return the same numbers.
Math.random = () => getRandomValues(new Uint32Array(1))[0] / 2 ** 32;
