#!/bin/sh
id=$(wget -qO- shop_database/id) || exit
printf 'Content-Type: text/plain\r\n\r\n%s' "$GREETING $(cat /run/secrets/password) $id"
