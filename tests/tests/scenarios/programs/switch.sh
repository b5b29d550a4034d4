#!/bin/sh
# Answers with the action in the data directory's file `action`. A change there does not reload the plugin.
while read -r line; do
    id=${line#*\"id\":\"}
    printf '{"id":"%s","action":"%s"}\n' "${id%%\"*}" "$(cat "${0%/*}/../../action")"
done
