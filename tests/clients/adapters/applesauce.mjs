// Adapter for applesauce, the library of noStrudel.
import { createTimelineLoader } from "applesauce-loaders/loaders";
import { Relay } from "applesauce-relay";
import { firstValueFrom, Subject, tap, toArray } from "rxjs";

export function applesauce(url, sign) {
    const relay = new Relay(url);
    const query = (filter) => firstValueFrom(relay.request(filter).pipe(toArray()));

    return {
        query,

        async publish(event) {
            const { ok, message } = await relay.publish(event, { retries: false });
            if (!ok) throw new Error(message);
        },

        async pageBack(filter, limit) {
            // The loader does not report the end of a page; its request does.
            const pageEnds = new Subject();
            const request = (_, filters) => relay.request(filters).pipe(tap({ complete: () => pageEnds.next() }));
            const loadPage = createTimelineLoader(request, [url], filter, { limit });

            const events = [];
            loadPage().subscribe((event) => events.push(event));
            for (;;) {
                const loaded = events.length;
                await firstValueFrom(pageEnds);
                if (events.length === loaded) return events;
                loadPage().subscribe();
            }
        },

        async count(filter) {
            return (await firstValueFrom(relay.count(filter))).count;
        },

        queryWithAuth(filter) {
            relay.challenge$.subscribe((challenge) => {
                if (challenge) relay.authenticate({ signEvent: sign });
            });
            return query(filter);
        },

        subscribe(filter, onEvent) {
            relay.subscription(filter).subscribe((message) => {
                if (message !== "EOSE") onEvent(message);
            });
        },
    };
}
