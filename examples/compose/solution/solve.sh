#!/bin/bash
psql --command 'DELETE FROM orders later USING orders first WHERE later.number = first.number AND later.id > first.id'
