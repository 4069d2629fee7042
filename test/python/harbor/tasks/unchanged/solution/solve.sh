#!/bin/bash
echo "$(stat -c %a /usr/local/bin/notes) $DB_PASSWORD$(id -un 1000)" >/seen
