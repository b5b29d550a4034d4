/** Longer than any check, in milliseconds, so that a library cannot take its own timeout for EOSE. */
export const LIBRARY_TIMEOUT = 600_000;
