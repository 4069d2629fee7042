#!/bin/bash
# Turns Debian into a stand-in for Docker Hub's postgres.
set -e
mkdir -p /etc/postgresql-common /usr/share/man/man{1,7}
echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.conf
apt-get update -qq
DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends -o Dpkg::Options::=--force-confold -o Dpkg::Options::=--force-unsafe-io postgresql
apt-get clean
install -d -o postgres /var/lib/postgresql/data
cat >/usr/local/bin/start-postgres <<'END'
#!/bin/bash
set -e
export PGDATA=/var/lib/postgresql/data PGHOST=/tmp
PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
initdb --no-sync --pwfile <(echo "$POSTGRES_PASSWORD")
echo 'host all all all scram-sha-256' >>$PGDATA/pg_hba.conf
pg_ctl --options '-h "" -k /tmp' start
for script in /docker-entrypoint-initdb.d/*.sql; do psql --file "$script"; done
pg_ctl stop
exec postgres -h '*' -k /tmp
END
chmod 755 /usr/local/bin/start-postgres
