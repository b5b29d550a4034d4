// nostr-tools 1 and NDK 1, which deployed clients still contain.
import assert from "node:assert/strict";

import { check, ids, Inbox, now, refusal, url } from "./harness.mjs";
import NDK, { NDKEvent, NDKPrivateKeySigner } from "ndk-1";
import { finishEvent, generatePrivateKey, getPublicKey, nip42, relayInit } from "nostr-tools-1";

const secret = generatePrivateKey();
const pubkey = getPublicKey(secret);
const sign = (kind, content, tags = []) => finishEvent({ kind, content, tags, created_at: now() }, secret);
const relay = relayInit(url, { listTimeout: 60_000, countTimeout: 60_000 });
await relay.connect();

await check("nostr-tools 1", async () => {
  const [stored, live] = [sign(1, "stored"), sign(1, "live")];
  await relay.publish(stored);
  assert.match((await refusal(relay.publish({ ...live, sig: stored.sig }))).message, /^invalid:/);
  const filters = [{ authors: [pubkey], since: NaN }];
  assert.deepEqual(ids(await relay.list(filters)), [stored.id]);
  const inbox = new Inbox();
  relay.sub(filters).on("event", inbox.push);
  await relay.publish(live);
  await inbox.event(live);
  assert.equal((await relay.count(filters)).count, 2);
  assert.equal((await relay.list([{ authors: [pubkey], limit: 1 }])).length, 1);
});

await check("nostr-tools 1 auth", async () => {
  const message = sign(4, "secret", [["p", pubkey]]);
  await relay.publish(message);
  const filters = [{ kinds: [4], "#p": [pubkey] }];
  relay.sub(filters);
  const challenge = await new Promise((resolve) => relay.on("auth", resolve));
  await nip42.authenticate({ challenge, relay, sign: (event) => finishEvent(event, secret) });
  assert.deepEqual(ids(await relay.list(filters)), [message.id]);
});

await check("ndk 1", async () => {
  const ndk = new NDK({ explicitRelayUrls: [url], signer: NDKPrivateKeySigner.generate() });
  await ndk.connect();
  const note = new NDKEvent(ndk, { kind: 1, content: "by NDK", tags: [] });
  assert.equal((await note.publish(undefined, 15_000)).size, 1);
  assert.deepEqual(ids([...(await ndk.fetchEvents({ authors: [note.pubkey] }))]), [note.id]);
  const inbox = new Inbox();
  ndk.subscribe({ kinds: [7] }, { closeOnEose: false }).on("event", inbox.push).on("eose", () => inbox.push("eose"));
  await inbox.until("EOSE", (item) => item === "eose");
  const live = sign(7, "+");
  await relay.publish(live);
  await inbox.event(live);
});

process.exit(0);
