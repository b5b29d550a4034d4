/** Adds NIP-01's `created_at` to an event, or to the events in a result of the host. */
export function withCreatedAt(value: any): any {
  if (Array.isArray(value)) value.forEach((item) => withCreatedAt(item.event ?? item));
  else if (value?.sig) value.created_at = value.createdAt;
  return value;
}
