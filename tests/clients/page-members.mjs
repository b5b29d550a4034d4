// A private topic on the page alone: create it, invite two, add a guest, remove a member, and use a mailbox.
import assert from "node:assert/strict";
import { npubEncode } from "nostr-tools/nip19";
import { generateSecretKey, getPublicKey } from "nostr-tools/pure";
import { Gateway, assertLayout, browser, checker, go, invite, manage, note, press, sees, tab } from "./page-setup.mjs";

const gateways = await Promise.all(["ada", "bob", "cy"].map((name) => new Gateway(name, `relay.phone_listen = "127.0.0.1:0"`).start()));
const open = async (gateway) => tab(await browser.newContext(), await gateway.run("open", "--print"), generateSecretKey());
const [ada, bob, cy] = await Promise.all(gateways.map(open));
const dialog = ada.getByRole("dialog");

/** No terms of the protocol, and no endpoint id, whole or short. */
const assertPlain = async (page) => assert.doesNotMatch(await page.locator("body").innerText(), /\b(roster|epoch|[\da-f]{8,64})\b/i);

async function create(page) {
    await go(page, "Topics");
    await page.getByLabel("Name of the new topic").fill("family");
    await page.getByLabel("Private").check();
    await press(page, "Create");
    await page.getByRole("group", { name: "This gateway" }).waitFor();
}

await checker(ada)("members and guests", async () => {
    await Promise.all([ada, cy].map(create));
    for (const [page, name] of [[bob, "Bob"], [cy, "Cy"]]) {
        await go(page, "Topics");
        await page.getByLabel("Name, link or invite").fill(await invite(ada, name));
        await assertPlain(ada);
        await press(dialog, "Close");
        await press(page, "Join");
    }
    await cy.getByLabel("Name on this gateway").fill("in-laws");
    await press(cy.getByRole("dialog"), "Join");
    await cy.getByRole("heading", { name: "in-laws" }).waitFor();
    await Promise.all([bob, cy].map(manage));

    await ada.getByLabel("Guest's public key").fill(npubEncode(getPublicKey(generateSecretKey())));
    await press(ada, "Add guest");
    await dialog.getByText("read all of the private topic family").waitFor();
    await press(dialog, "Go on");
    await dialog.getByRole("img", { name: /^QR code of ws:.*\/topic\/family$/ }).waitFor();
    await press(dialog, "Close");
    await cy.getByRole("group", { name: "Bob" }).waitFor();
    await bob.getByRole("group", { name: "Admin" }).getByText("Guest:").waitFor();
    await ada.getByRole("group", { name: "Bob" }).getByText("has the current secret").waitFor();
    await Promise.all([ada, bob, cy].map(assertPlain));

    await gateways[1].stop();
    await press(ada, "Remove: Cy");
    await press(dialog, "Remove");
    await sees(ada, /^Cy is removed.*have not heard.*: Bob$/);
    assert.equal(await ada.getByRole("group", { name: "Cy" }).count(), 0);
    await assertPlain(ada);
    await assertLayout(ada, "members");
    await press(ada, "Remove: guest");
    await ada.getByRole("button", { name: "Remove: guest" }).waitFor({ state: "detached" });
});

await checker(ada)("mailbox", async () => {
    const relay = await new Gateway("relay").start();
    await gateways[1].start();
    await gateways[1].run("topic", "mailbox", "family", relay.url);
    await sees(ada, "Other members have a mailbox");
    await press(ada, "Turn on: the mailbox");
    await sees(dialog, /They learn IP addresses.*who exchanges mail with whom/);
    await sees(dialog, /steals the identity/);
    await dialog.getByLabel("Relays").fill("relay");
    await press(dialog, "Try them and turn on");
    await sees(dialog, /is not the URL of a relay/);
    await dialog.getByLabel("Relays").fill(relay.url);
    await press(dialog, "Try them and turn on");
    await sees(ada, "Bob: collected");
    await sees(ada, "Pictures and other files wait for a direct connection.");

    await gateways[1].stop();
    await ada.getByLabel("Your note").fill("See you on Sunday");
    await press(ada, "Post");
    await sees(note(ada, "Sunday"), "Bob: at 1 of 1 relays");
    await sees(ada, "it is safe to stop this gateway");
    await assertPlain(ada);
    await assertLayout(ada, "mailbox");

    await press(ada, "Turn off: the mailbox");
    await press(dialog, "Turn off");
    await ada.getByRole("button", { name: "Turn on: the mailbox" }).waitFor();
});

await browser.close();
process.exit(0);
