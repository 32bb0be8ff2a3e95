# Print an optspec for argparse to handle cmd's options that are independent of any subcommand.
function __fish_matriarchctl_global_optspecs
    string join \n c/config-file= d/dcs-url= k/insecure url= user= h/help V/version
end

function __fish_matriarchctl_needs_command
    # Figure out if the current invocation already has a command.
    set -l cmd (commandline -opc)
    set -e cmd[1]
    argparse -s (__fish_matriarchctl_global_optspecs) -- $cmd 2>/dev/null
    or return
    if set -q argv[1]
        # Also print the command, so this can be used to figure out what it is.
        echo $argv[1]
        return 1
    end
    return 0
end

function __fish_matriarchctl_using_subcommand
    set -l cmd (__fish_matriarchctl_needs_command)
    test -z "$cmd"
    and return 1
    contains -- $cmd[1] $argv
end

complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -s c -l config-file -d 'Configuration file: a node\'s file, or one with the store\'s section only. [env: MATRIARCHCTL_CONFIG_FILE, PATRONICTL_CONFIG_FILE] [default: ~/.config/patroni/patronictl.yaml, else /etc/matriarch/matriarch.yml]' -r -F
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -s d -l dcs-url -l dcs -d 'The store, as etcd://HOST:PORT/NAMESPACE; replaces the one in the configuration file' -r
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -l url -d 'REST URL of any member, used if the store cannot be reached' -r
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -l user -d 'Log in to the members as this user; asks for the password [env: MATRIARCHCTL_PASSWORD]' -r
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -s k -l insecure -d 'Do not check the certificates of the members\' REST interfaces'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -s V -l version -d 'Print version'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "list" -d 'Show the members: role, state, timeline, lag'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "topology" -d 'Show the members as a tree: each one below the member that it replicates from'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "top" -d 'Show the cluster live in a terminal, with keys for why, events and switchover'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "activity" -d 'Show locks, long transactions, connections and slow statements; cancel or terminate a session'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "history" -d 'Show past failovers and switchovers'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "version" -d 'Show the versions of matriarchctl, of the members and of their Postgres'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "dsn" -d 'Print host and port of a member, by default of the leader'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "database" -d 'Create the database and the role of an application'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "connection-string" -d 'Print a connection string for an application, which finds the primary itself'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "haproxy" -d 'Print an HAProxy configuration for one or more clusters'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "query" -d 'Run SQL on a member, by default on the leader'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "show-config" -d 'Show the settings of the whole cluster'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "edit-config" -d 'Change the settings of the whole cluster; opens $EDITOR if no change is given'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "changes" -d 'Show who has changed the settings, restarted, switched over or restored, and when'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "settings-file" -d 'Test a settings file, or wait for the verdict on it'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "move-rules" -d 'Move pg_hba and pg_ident from the file of this host\'s node into the settings of the cluster'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "why" -d 'Show the reason for each member\'s last decision, and what prevents it from becoming leader'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "switchover" -d 'Make a healthy standby the leader, without losing data'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "failover" -d 'Make a standby the leader, even if there is no healthy leader'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "restart" -d 'Restart Postgres on members; without their names, as a rolling restart'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "operation" -d 'Watch the open operation, such as a rolling restart, or show the result of the last one'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "reload" -d 'Reload the configuration of members'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "reinit" -d 'Replace the data of standbys with a new copy'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "pause" -d 'Disable automatic failover'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "resume" -d 'Enable automatic failover again'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "demote-cluster" -d 'Make this cluster a standby cluster of another one: it becomes read-only'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "promote-cluster" -d 'Promote a standby cluster, so that it accepts writes'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "pair-cluster" -d 'Make a cluster and its standby cluster partners, so that only one of them takes writes'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "flush" -d 'Cancel a scheduled restart or switchover'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "verify" -d 'Check all data pages of the members now'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "handover" -d 'Stop a member\'s daemon for an upgrade and leave its Postgres running'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "member" -d 'Add a host to the cluster, or remove a member'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "store" -d 'Show and change the members of the embedded store, move to another store, back up and restore'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "backup" -d 'Show, make and verify the backups of the cluster'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "restore" -d 'Restore the whole cluster to an earlier time: make a copy, look at it, then accept it'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "quarantine" -d 'Show, open, restore or delete the data directories in the members\' quarantines'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "audit" -d 'Show the audit log: who changed the members\' data directories and why; or verify this log'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "approvals" -d 'Show, request or approve actions that can lose data'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "tls" -d 'Turn TLS on or off for all members, or replace their certificate authority'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "upgrade" -d 'Upgrade Postgres to another major version, or go back'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "reindex" -d 'Rebuild the indexes whose collation has changed with the operating system'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "new-passwords" -d 'Replace the passwords that the members share, on all of them'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "hash-password" -d 'Ask for a new password and print its hash, for matriarch.users.NAME.password'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "remove" -d 'Delete all keys of a cluster from the store; Postgres and its data stay'
complete -c matriarchctl -n "__fish_matriarchctl_needs_command" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand list" -l addresses -d 'With --all: ask these members instead of the store, such as http://db1:8008,http://shop1:8008' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand list" -l listen -d 'With --all: serve the table as a web page at this address, such as 127.0.0.1:8080' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand list" -l site -d 'Only the members of this site' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand list" -s f -l format -d 'Output format' -r -f -a "pretty\t'A table for people'
tsv\t'Tab-separated values, with a line of column names'
json\t'A JSON array of objects'
yaml\t'A YAML list of mappings'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand list" -s w -l watch -d 'Repeat at this interval' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand list" -l all -d 'Show one line for each cluster of the store\'s namespace, the worst first'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand list" -s e -l extended -d 'Always show pending and scheduled restarts and tags'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand list" -s t -l timestamp -d 'Print the time first'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand list" -s W -d 'Repeat every 2 seconds'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand list" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand topology" -s w -l watch -d 'Repeat at this interval' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand topology" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand topology" -s W -d 'Repeat every 2 seconds'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand topology" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand top" -l addresses -d 'With --all: ask these members instead of the store, such as http://db1:8008,http://shop1:8008' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand top" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand top" -l all -d 'Show one line for each cluster of the store\'s namespace, the worst first'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand top" -s b -l batch -d 'For programs: print the view and a form feed each time it changes, and read keys from standard input until it ends'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand top" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand activity" -s r -l role -d 'A member with this role' -r -f -a "leader\t'Holds the leader lease'
primary\t'Leads and accepts writes'
standby-leader\t'Leads a cluster that follows another one'
replica\t'Does not lead'
standby\t'The same as replica'
any\t'Any role'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand activity" -s m -l member -d 'This member' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand activity" -l cancel -d 'Cancel the running statement of these sessions' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand activity" -l terminate -d 'Terminate these sessions; their transactions are rolled back' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand activity" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand activity" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand activity" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand history" -s f -l format -d 'Output format' -r -f -a "pretty\t'A table for people'
tsv\t'Tab-separated values, with a line of column names'
json\t'A JSON array of objects'
yaml\t'A YAML list of mappings'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand history" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand version" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand version" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand dsn" -s r -l role -d 'A member with this role' -r -f -a "leader\t'Holds the leader lease'
primary\t'Leads and accepts writes'
standby-leader\t'Leads a cluster that follows another one'
replica\t'Does not lead'
standby\t'The same as replica'
any\t'Any role'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand dsn" -s m -l member -d 'This member' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand dsn" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand dsn" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand database; and not __fish_seen_subcommand_from add help" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand database; and not __fish_seen_subcommand_from add help" -f -a "add" -d 'Create a database and the role that owns it, and print the application\'s URI'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand database; and not __fish_seen_subcommand_from add help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand database; and __fish_seen_subcommand_from add" -l owner -d 'The role [default: the name of the database]' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand database; and __fish_seen_subcommand_from add" -l extension -d 'Create this extension in the database; can be given several times' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand database; and __fish_seen_subcommand_from add" -l pool -d 'The mode of the pools: session, or transaction, with which no statement fails in a switchover' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand database; and __fish_seen_subcommand_from add" -l driver -d 'The driver of the application' -r -f -a "libpq\t'C, and everything that uses libpq, such as psql'
psycopg\t'Python'
sqlalchemy\t'Python, with psycopg'
django\t'Python, with psycopg, and dj-database-url to read the string'
asyncpg\t'Python'
pgjdbc\t'Java'
pgx\t'Go'
tokio-postgres\t'Rust'
sqlx\t'Rust'
node-postgres\t'Node.js, the package pg'
postgres.js\t'Node.js, the package postgres'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand database; and __fish_seen_subcommand_from add" -l ca-file -d 'CA certificate of the members, as a file on the application\'s host [default: root.crt of this host]' -r -F
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand database; and __fish_seen_subcommand_from add" -l timeout -d 'Give up a server that accepts no data for this long: 2s for short transactions, none for loads [default: 15s, through a pool none]' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand database; and __fish_seen_subcommand_from add" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand database; and __fish_seen_subcommand_from add" -l new-password -d 'Replace the password of a role that has one'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand database; and __fish_seen_subcommand_from add" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand database; and __fish_seen_subcommand_from help" -f -a "add" -d 'Create a database and the role that owns it, and print the application\'s URI'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand database; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand connection-string" -s d -l dbname -d 'Database' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand connection-string" -s U -l username -d 'Database user [default: chosen by the driver]' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand connection-string" -l driver -d 'The driver of the application' -r -f -a "libpq\t'C, and everything that uses libpq, such as psql'
psycopg\t'Python'
sqlalchemy\t'Python, with psycopg'
django\t'Python, with psycopg, and dj-database-url to read the string'
asyncpg\t'Python'
pgjdbc\t'Java'
pgx\t'Go'
tokio-postgres\t'Rust'
sqlx\t'Rust'
node-postgres\t'Node.js, the package pg'
postgres.js\t'Node.js, the package postgres'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand connection-string" -l ca-file -d 'CA certificate of the members, as a file on the application\'s host [default: root.crt of this host]' -r -F
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand connection-string" -l timeout -d 'Give up a server that accepts no data for this long: 2s for short transactions, none for loads [default: 15s, through a pool none]' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand connection-string" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand connection-string" -l pool -d 'Connect through the members\' PgBouncers'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand connection-string" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand haproxy" -l port-step -d 'The offset between the ports of one cluster and the next' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand haproxy" -l site -d 'Send reads to other sites only if no server of this site passes the check' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand haproxy" -l listen -d 'Address on which HAProxy listens' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand haproxy" -l write -d 'Port that routes to the primary' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand haproxy" -l read -d 'Port for reads, and the health check that selects its servers, such as \'5002=/replica?lag=10MB&tag_site=east\'; can be given several times' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand haproxy" -l ca-file -d 'Run the checks over TLS, with this certificate authority on HAProxy\'s host [default: ctl.cacert, if a member requires TLS]' -r -F
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand haproxy" -l cert -d 'HAProxy\'s certificate and its key in one file, if restapi.verify_client is required' -r -F
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand haproxy" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand haproxy" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand query" -s c -l command -d 'The SQL to run' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand query" -s f -l file -d 'Run the SQL of this file; - is standard input' -r -F
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand query" -l format -d 'Output format' -r -f -a "pretty\t'A table for people'
tsv\t'Tab-separated values, with a line of column names'
json\t'A JSON array of objects'
yaml\t'A YAML list of mappings'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand query" -l delimiter -d 'Separator of the columns in tsv' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand query" -s U -l username -d 'Database user [default: PGUSER, else the system user]' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand query" -s d -l dbname -d 'Database [default: the user\'s name]' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand query" -s r -l role -d 'A member with this role' -r -f -a "leader\t'Holds the leader lease'
primary\t'Leads and accepts writes'
standby-leader\t'Leads a cluster that follows another one'
replica\t'Does not lead'
standby\t'The same as replica'
any\t'Any role'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand query" -s m -l member -d 'This member' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand query" -s w -l watch -d 'Repeat at this interval' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand query" -l password -d 'Ask for the password [otherwise: PGPASSWORD, else the file PGPASSFILE or ~/.pgpass]'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand query" -s W -d 'Repeat every 2 seconds'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand query" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand show-config" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand show-config" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand edit-config" -s s -l set -d 'Set one value, as a.b.c=value; an empty value removes the key' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand edit-config" -s p -l pg -d 'Set one Postgres parameter' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand edit-config" -l apply -d 'Merge this YAML file into the settings; - is standard input' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand edit-config" -l replace -d 'Replace the settings with this YAML file; - is standard input' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand edit-config" -l before -d 'Go back to the settings before this entry of matriarchctl changes' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand edit-config" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand edit-config" -s q -l quiet -d 'Do not show the changes'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand edit-config" -l detailed-exit-code -d 'Exit with 4, not with 0, if the change waits for a restart'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand edit-config" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand edit-config" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand changes" -l last -d 'Only this many of the last changes' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand changes" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand changes" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and not __fish_seen_subcommand_from check wait forget help" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and not __fish_seen_subcommand_from check wait forget help" -f -a "check" -d 'Have the members test a file before it is put in place; changes nothing'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and not __fish_seen_subcommand_from check wait forget help" -f -a "wait" -d 'Wait until the cluster uses the settings of a file, or has refused them'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and not __fish_seen_subcommand_from check wait forget help" -f -a "forget" -d 'Forget the last file, if its record is damaged; the settings stay as they are'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and not __fish_seen_subcommand_from check wait forget help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and __fish_seen_subcommand_from check" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and __fish_seen_subcommand_from check" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and __fish_seen_subcommand_from wait" -l timeout -d 'Give up after this many seconds' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and __fish_seen_subcommand_from wait" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and __fish_seen_subcommand_from wait" -l detailed-exit-code -d 'Exit with 4, not with 0, if the file waits for a restart'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and __fish_seen_subcommand_from wait" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and __fish_seen_subcommand_from forget" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and __fish_seen_subcommand_from forget" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and __fish_seen_subcommand_from help" -f -a "check" -d 'Have the members test a file before it is put in place; changes nothing'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and __fish_seen_subcommand_from help" -f -a "wait" -d 'Wait until the cluster uses the settings of a file, or has refused them'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and __fish_seen_subcommand_from help" -f -a "forget" -d 'Forget the last file, if its record is damaged; the settings stay as they are'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand settings-file; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand move-rules" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand move-rules" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand why" -s m -l member -d 'Only this member' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand why" -l last -d 'Show the last N decisions, oldest first' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand why" -l since -d 'Show the decisions since this time: ISO 8601, or how long ago, such as 90min or 12h' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand why" -l file -d 'Read a node\'s decisions from its disk, without a connection: its matriarch.recorder.dir, or a file in it' -r -F
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand why" -s f -l format -d 'Output format' -r -f -a "pretty\t'A table for people'
tsv\t'Tab-separated values, with a line of column names'
json\t'A JSON array of objects'
yaml\t'A YAML list of mappings'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand why" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand switchover" -l leader -l primary -d 'The current leader' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand switchover" -l candidate -d 'The new leader [default: the best standby]' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand switchover" -l site -d 'The site of the new leader [default: that of the current one, if possible]' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand switchover" -l to-cluster -d 'Swap roles with the standby cluster. Name it by the REST URL of a member, a configuration file, or its name in this store [default: partner_cluster, or the cluster that streams from this one]' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand switchover" -l scheduled -d 'The time, in ISO 8601 with a time zone, or "now"' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand switchover" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand switchover" -l check -d 'Only print which members could take over at once, and what would be lost'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand switchover" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand switchover" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand failover" -l candidate -d 'The new leader' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand failover" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand failover" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand failover" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restart" -s r -l role -d 'Only members with this role' -r -f -a "leader\t'Holds the leader lease'
primary\t'Leads and accepts writes'
standby-leader\t'Leads a cluster that follows another one'
replica\t'Does not lead'
standby\t'The same as replica'
any\t'Any role'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restart" -l scheduled -d 'The time, in ISO 8601 with a time zone, or "now"' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restart" -l pg-version -d 'Only where Postgres is older than this version' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restart" -l timeout -d 'After this time, report that Postgres is still starting; primary_start_timeout decides if a leader is replaced' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restart" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restart" -l any -d 'Only one of them, chosen at random'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restart" -l pending -d 'Only where a restart is pending'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restart" -l check -d 'Only check the switchover that ends a rolling restart'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restart" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restart" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand operation" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand operation" -l cancel -d 'Cancel it before its next phase'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand operation" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand reload" -s r -l role -d 'Only members with this role' -r -f -a "leader\t'Holds the leader lease'
primary\t'Leads and accepts writes'
standby-leader\t'Leads a cluster that follows another one'
replica\t'Does not lead'
standby\t'The same as replica'
any\t'Any role'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand reload" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand reload" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand reload" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand reinit" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand reinit" -l from-leader -d 'Copy from the leader, even if the configuration prefers another source'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand reinit" -l wait -d 'Wait until the copy is complete'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand reinit" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand reinit" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand pause" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand pause" -l wait -d 'Wait until every member has noticed'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand pause" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand resume" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand resume" -l wait -d 'Wait until every member has noticed'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand resume" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand demote-cluster" -l host -d 'The server of the other cluster to replicate from' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand demote-cluster" -l port -d 'The port of that server' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand demote-cluster" -l restore-command -d 'The command that fetches WAL from the other cluster\'s archive' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand demote-cluster" -l primary-slot-name -d 'The replication slot on that server' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand demote-cluster" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand demote-cluster" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand demote-cluster" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand promote-cluster" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand promote-cluster" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand promote-cluster" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand pair-cluster" -l with -d 'The other cluster: the URL of a member, a configuration file, or its name in the same etcd [default: the one that streams from this cluster, or that this one streams from]' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand pair-cluster" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand pair-cluster" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand pair-cluster" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand flush" -s r -l role -d 'Only members with this role' -r -f -a "leader\t'Holds the leader lease'
primary\t'Leads and accepts writes'
standby-leader\t'Leads a cluster that follows another one'
replica\t'Does not lead'
standby\t'The same as replica'
any\t'Any role'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand flush" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand flush" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand flush" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand verify" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand verify" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand handover" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand handover" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand handover" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand member; and not __fish_seen_subcommand_from add remove help" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand member; and not __fish_seen_subcommand_from add remove help" -f -a "add" -d 'Print the command that a new host runs to join the cluster'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand member; and not __fish_seen_subcommand_from add remove help" -f -a "remove" -d 'Stop a member, remove it from the cluster, and change the shared passwords; its data directory stays'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand member; and not __fish_seen_subcommand_from add remove help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand member; and __fish_seen_subcommand_from add" -l site -d 'Its site, if the cluster has sites' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand member; and __fish_seen_subcommand_from add" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand member; and __fish_seen_subcommand_from add" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand member; and __fish_seen_subcommand_from remove" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand member; and __fish_seen_subcommand_from remove" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand member; and __fish_seen_subcommand_from remove" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand member; and __fish_seen_subcommand_from help" -f -a "add" -d 'Print the command that a new host runs to join the cluster'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand member; and __fish_seen_subcommand_from help" -f -a "remove" -d 'Stop a member, remove it from the cluster, and change the shared passwords; its data directory stays'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand member; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and not __fish_seen_subcommand_from members add remove dump load new-secret help" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and not __fish_seen_subcommand_from members add remove dump load new-secret help" -f -a "members" -d 'Show the members of the embedded store'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and not __fish_seen_subcommand_from members add remove dump load new-secret help" -f -a "add" -d 'Add a new member to the store; then start it with an empty raft.data_dir'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and not __fish_seen_subcommand_from members add remove dump load new-secret help" -f -a "remove" -d 'Remove a member permanently'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and not __fish_seen_subcommand_from members add remove dump load new-secret help" -f -a "dump" -d 'Write the cluster\'s records to a file'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and not __fish_seen_subcommand_from members add remove dump load new-secret help" -f -a "load" -d 'Replace the cluster\'s records in the store with those in a file from store dump; the cluster must have no leader'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and not __fish_seen_subcommand_from members add remove dump load new-secret help" -f -a "new-secret" -d 'Replace the secret of the members: a removed host still knows the old one'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and not __fish_seen_subcommand_from members add remove dump load new-secret help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from members" -s f -l format -d 'Output format' -r -f -a "pretty\t'A table for people'
tsv\t'Tab-separated values, with a line of column names'
json\t'A JSON array of objects'
yaml\t'A YAML list of mappings'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from members" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from add" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from add" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from remove" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from remove" -l below-quorum -d 'Remove it even if the remaining reachable members do not form a quorum: the store may then refuse writes'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from remove" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from remove" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from dump" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from dump" -l close -d 'Also close this store, because the paused cluster moves to another one: no node can lead here any more'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from dump" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from load" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from load" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from load" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from new-secret" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from new-secret" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from help" -f -a "members" -d 'Show the members of the embedded store'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from help" -f -a "add" -d 'Add a new member to the store; then start it with an empty raft.data_dir'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from help" -f -a "remove" -d 'Remove a member permanently'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from help" -f -a "dump" -d 'Write the cluster\'s records to a file'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from help" -f -a "load" -d 'Replace the cluster\'s records in the store with those in a file from store dump; the cluster must have no leader'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from help" -f -a "new-secret" -d 'Replace the secret of the members: a removed host still knows the old one'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand store; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and not __fish_seen_subcommand_from list run verify drill dump discard check help" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and not __fish_seen_subcommand_from list run verify drill dump discard check help" -f -a "list" -d 'Show the backups, and the time range that can be restored'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and not __fish_seen_subcommand_from list run verify drill dump discard check help" -f -a "run" -d 'Make a backup now, and wait until it is complete'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and not __fish_seen_subcommand_from list run verify drill dump discard check help" -f -a "verify" -d 'Read all files of the repository, and name the damaged ones'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and not __fish_seen_subcommand_from list run verify drill dump discard check help" -f -a "drill" -d 'Restore the newest backup as a test, check the copy, and remove it'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and not __fish_seen_subcommand_from list run verify drill dump discard check help" -f -a "dump" -d 'Dump all databases and the roles now, and wait until that is complete'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and not __fish_seen_subcommand_from list run verify drill dump discard check help" -f -a "discard" -d 'Remove the copy that matriarchctl restore has made'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and not __fish_seen_subcommand_from list run verify drill dump discard check help" -f -a "check" -d 'Archive a WAL segment, and check that it arrives in the repository'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and not __fish_seen_subcommand_from list run verify drill dump discard check help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from list" -s f -l format -d 'Output format' -r -f -a "pretty\t'A table for people'
tsv\t'Tab-separated values, with a line of column names'
json\t'A JSON array of objects'
yaml\t'A YAML list of mappings'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from list" -l details -d 'Print only what the backup tool has said about the last failure'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from list" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from run" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from run" -s i -l incremental -d 'Only what has changed since the last backup'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from run" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from verify" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from verify" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from drill" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from drill" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from dump" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from dump" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from discard" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from discard" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from check" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from check" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from help" -f -a "list" -d 'Show the backups, and the time range that can be restored'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from help" -f -a "run" -d 'Make a backup now, and wait until it is complete'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from help" -f -a "verify" -d 'Read all files of the repository, and name the damaged ones'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from help" -f -a "drill" -d 'Restore the newest backup as a test, check the copy, and remove it'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from help" -f -a "dump" -d 'Dump all databases and the roles now, and wait until that is complete'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from help" -f -a "discard" -d 'Remove the copy that matriarchctl restore has made'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from help" -f -a "check" -d 'Archive a WAL segment, and check that it arrives in the repository'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand backup; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restore" -l to -d 'Make a copy of the cluster as it was at this time, and print how to inspect it. The cluster is not changed. Write a time such as "2026-12-24 17:45" (local time, or add +01), 10min for ten minutes ago, an LSN, point:NAME for a restore point, or latest' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restore" -l backup -d 'Start from this backup. Without --to, the copy shows the state at the end of the backup' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restore" -l into -d 'Make the copy in this directory of the leader\'s host' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restore" -l table -d 'Write only this table into a dump file on the leader\'s host, and remove the copy' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restore" -l database -d 'The database of --table [default: the one that has such a table]' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restore" -l back -d 'Move the copy to an earlier time, for example by 5min' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restore" -l forward -d 'Move the copy to a later time, for example by 30s' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restore" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restore" -l accept -d 'Replace the data of the cluster with this copy. The current data are kept'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restore" -l undo -d 'Bring back the data that the last restore has replaced'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restore" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand restore" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and not __fish_seen_subcommand_from list show restore purge help" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and not __fish_seen_subcommand_from list show restore purge help" -f -a "list" -d 'Show the entries of every member\'s quarantine'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and not __fish_seen_subcommand_from list show restore purge help" -f -a "show" -d 'Show one entry: its ticket, what was known when it was made, its size'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and not __fish_seen_subcommand_from list show restore purge help" -f -a "restore" -d 'Replace the member\'s data directory with an entry; the current directory is moved into the quarantine'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and not __fish_seen_subcommand_from list show restore purge help" -f -a "purge" -d 'Delete an entry permanently. If other members have all its data, one person types the three words that the member\'s log shows; otherwise two people must agree'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and not __fish_seen_subcommand_from list show restore purge help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from list" -s f -l format -d 'Output format' -r -f -a "pretty\t'A table for people'
tsv\t'Tab-separated values, with a line of column names'
json\t'A JSON array of objects'
yaml\t'A YAML list of mappings'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from list" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from show" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from show" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from restore" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from restore" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from restore" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from purge" -s r -l reason -d 'The reason, for the person who approves and for the audit log' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from purge" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from purge" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from help" -f -a "list" -d 'Show the entries of every member\'s quarantine'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from help" -f -a "show" -d 'Show one entry: its ticket, what was known when it was made, its size'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from help" -f -a "restore" -d 'Replace the member\'s data directory with an entry; the current directory is moved into the quarantine'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from help" -f -a "purge" -d 'Delete an entry permanently. If other members have all its data, one person types the three words that the member\'s log shows; otherwise two people must agree'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand quarantine; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand audit; and not __fish_seen_subcommand_from verify help" -s f -l format -d 'Output format' -r -f -a "pretty\t'A table for people'
tsv\t'Tab-separated values, with a line of column names'
json\t'A JSON array of objects'
yaml\t'A YAML list of mappings'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand audit; and not __fish_seen_subcommand_from verify help" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand audit; and not __fish_seen_subcommand_from verify help" -a "verify" -d 'Check that no entry was changed, removed or inserted; exits with 1 if one was'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand audit; and not __fish_seen_subcommand_from verify help" -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand audit; and __fish_seen_subcommand_from verify" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand audit; and __fish_seen_subcommand_from verify" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand audit; and __fish_seen_subcommand_from help" -f -a "verify" -d 'Check that no entry was changed, removed or inserted; exits with 1 if one was'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand audit; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and not __fish_seen_subcommand_from list ask agree help" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and not __fish_seen_subcommand_from list ask agree help" -f -a "list" -d 'Show the requests on the members, who approved them, and which are still pending'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and not __fish_seen_subcommand_from list ask agree help" -f -a "ask" -d 'Request an action, which another user must approve within 15 minutes: unprotect (switch off the deletion protection of the member\'s data directory), lose (let reinit move this directory into the quarantine, although it may hold the only copy of acknowledged commits) or forget (switch off the protection of the cluster\'s records)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and not __fish_seen_subcommand_from list ask agree help" -f -a "agree" -d 'Approve the request of another user; the action starts at once'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and not __fish_seen_subcommand_from list ask agree help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and __fish_seen_subcommand_from list" -s f -l format -d 'Output format' -r -f -a "pretty\t'A table for people'
tsv\t'Tab-separated values, with a line of column names'
json\t'A JSON array of objects'
yaml\t'A YAML list of mappings'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and __fish_seen_subcommand_from list" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and __fish_seen_subcommand_from ask" -s r -l reason -d 'The reason, for the person who approves and for the audit log' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and __fish_seen_subcommand_from ask" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and __fish_seen_subcommand_from ask" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and __fish_seen_subcommand_from agree" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and __fish_seen_subcommand_from agree" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and __fish_seen_subcommand_from agree" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and __fish_seen_subcommand_from help" -f -a "list" -d 'Show the requests on the members, who approved them, and which are still pending'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and __fish_seen_subcommand_from help" -f -a "ask" -d 'Request an action, which another user must approve within 15 minutes: unprotect (switch off the deletion protection of the member\'s data directory), lose (let reinit move this directory into the quarantine, although it may hold the only copy of acknowledged commits) or forget (switch off the protection of the cluster\'s records)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and __fish_seen_subcommand_from help" -f -a "agree" -d 'Approve the request of another user; the action starts at once'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand approvals; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and not __fish_seen_subcommand_from on off new-authority new-names help" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and not __fish_seen_subcommand_from on off new-authority new-names help" -f -a "on" -d 'Give each member a certificate, and use TLS for REST and replication'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and not __fish_seen_subcommand_from on off new-authority new-names help" -f -a "off" -d 'Stop using the certificates of matriarch'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and not __fish_seen_subcommand_from on off new-authority new-names help" -f -a "new-authority" -d 'Replace the certificate authority, and the certificates of all members'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and not __fish_seen_subcommand_from on off new-authority new-names help" -f -a "new-names" -d 'Put the names that new-authority has added into the certificates'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and not __fish_seen_subcommand_from on off new-authority new-names help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from on" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from on" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from on" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from off" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from off" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from off" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from new-authority" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from new-authority" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from new-authority" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from new-names" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from new-names" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from new-names" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from help" -f -a "on" -d 'Give each member a certificate, and use TLS for REST and replication'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from help" -f -a "off" -d 'Stop using the certificates of matriarch'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from help" -f -a "new-authority" -d 'Replace the certificate authority, and the certificates of all members'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from help" -f -a "new-names" -d 'Put the names that new-authority has added into the certificates'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand tls; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand upgrade" -l to -d 'The new major version, such as 18' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand upgrade" -l bin-dir -d 'The directory of the new programs on all members [default: the usual places]' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand upgrade" -l keep -d 'The standby that stays on the old version, for --undo' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand upgrade" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand upgrade" -l check -d 'Only check the members, and rehearse the upgrade'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand upgrade" -l all-standbys -d 'Upgrade all standbys at once. Then --undo is not possible'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand upgrade" -l undo -d 'Go back to the standby on the old version, and lose the writes since the upgrade'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand upgrade" -l finish -d 'Upgrade the standby that has stayed on the old version'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand upgrade" -l release-backup -d 'Let the last backup of the old version expire'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand upgrade" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand upgrade" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand reindex" -l candidate -d 'First switch over to this standby, which has the new collation' -r
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand reindex" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand reindex" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand reindex" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand new-passwords" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand new-passwords" -l force -l yes -d 'Do not ask'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand new-passwords" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand hash-password" -s f -l format -d 'Output format' -r -f -a "text\t''
json\t''"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand hash-password" -s h -l help -d 'Print help'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand remove" -s f -l format -d 'Output format of the member list, which is shown first' -r -f -a "pretty\t'A table for people'
tsv\t'Tab-separated values, with a line of column names'
json\t'A JSON array of objects'
yaml\t'A YAML list of mappings'"
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand remove" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "list" -d 'Show the members: role, state, timeline, lag'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "topology" -d 'Show the members as a tree: each one below the member that it replicates from'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "top" -d 'Show the cluster live in a terminal, with keys for why, events and switchover'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "activity" -d 'Show locks, long transactions, connections and slow statements; cancel or terminate a session'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "history" -d 'Show past failovers and switchovers'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "version" -d 'Show the versions of matriarchctl, of the members and of their Postgres'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "dsn" -d 'Print host and port of a member, by default of the leader'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "database" -d 'Create the database and the role of an application'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "connection-string" -d 'Print a connection string for an application, which finds the primary itself'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "haproxy" -d 'Print an HAProxy configuration for one or more clusters'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "query" -d 'Run SQL on a member, by default on the leader'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "show-config" -d 'Show the settings of the whole cluster'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "edit-config" -d 'Change the settings of the whole cluster; opens $EDITOR if no change is given'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "changes" -d 'Show who has changed the settings, restarted, switched over or restored, and when'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "settings-file" -d 'Test a settings file, or wait for the verdict on it'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "move-rules" -d 'Move pg_hba and pg_ident from the file of this host\'s node into the settings of the cluster'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "why" -d 'Show the reason for each member\'s last decision, and what prevents it from becoming leader'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "switchover" -d 'Make a healthy standby the leader, without losing data'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "failover" -d 'Make a standby the leader, even if there is no healthy leader'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "restart" -d 'Restart Postgres on members; without their names, as a rolling restart'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "operation" -d 'Watch the open operation, such as a rolling restart, or show the result of the last one'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "reload" -d 'Reload the configuration of members'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "reinit" -d 'Replace the data of standbys with a new copy'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "pause" -d 'Disable automatic failover'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "resume" -d 'Enable automatic failover again'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "demote-cluster" -d 'Make this cluster a standby cluster of another one: it becomes read-only'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "promote-cluster" -d 'Promote a standby cluster, so that it accepts writes'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "pair-cluster" -d 'Make a cluster and its standby cluster partners, so that only one of them takes writes'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "flush" -d 'Cancel a scheduled restart or switchover'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "verify" -d 'Check all data pages of the members now'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "handover" -d 'Stop a member\'s daemon for an upgrade and leave its Postgres running'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "member" -d 'Add a host to the cluster, or remove a member'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "store" -d 'Show and change the members of the embedded store, move to another store, back up and restore'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "backup" -d 'Show, make and verify the backups of the cluster'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "restore" -d 'Restore the whole cluster to an earlier time: make a copy, look at it, then accept it'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "quarantine" -d 'Show, open, restore or delete the data directories in the members\' quarantines'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "audit" -d 'Show the audit log: who changed the members\' data directories and why; or verify this log'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "approvals" -d 'Show, request or approve actions that can lose data'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "tls" -d 'Turn TLS on or off for all members, or replace their certificate authority'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "upgrade" -d 'Upgrade Postgres to another major version, or go back'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "reindex" -d 'Rebuild the indexes whose collation has changed with the operating system'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "new-passwords" -d 'Replace the passwords that the members share, on all of them'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "hash-password" -d 'Ask for a new password and print its hash, for matriarch.users.NAME.password'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "remove" -d 'Delete all keys of a cluster from the store; Postgres and its data stay'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and not __fish_seen_subcommand_from list topology top activity history version dsn database connection-string haproxy query show-config edit-config changes settings-file move-rules why switchover failover restart operation reload reinit pause resume demote-cluster promote-cluster pair-cluster flush verify handover member store backup restore quarantine audit approvals tls upgrade reindex new-passwords hash-password remove help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from database" -f -a "add" -d 'Create a database and the role that owns it, and print the application\'s URI'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from settings-file" -f -a "check" -d 'Have the members test a file before it is put in place; changes nothing'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from settings-file" -f -a "wait" -d 'Wait until the cluster uses the settings of a file, or has refused them'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from settings-file" -f -a "forget" -d 'Forget the last file, if its record is damaged; the settings stay as they are'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from member" -f -a "add" -d 'Print the command that a new host runs to join the cluster'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from member" -f -a "remove" -d 'Stop a member, remove it from the cluster, and change the shared passwords; its data directory stays'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from store" -f -a "members" -d 'Show the members of the embedded store'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from store" -f -a "add" -d 'Add a new member to the store; then start it with an empty raft.data_dir'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from store" -f -a "remove" -d 'Remove a member permanently'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from store" -f -a "dump" -d 'Write the cluster\'s records to a file'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from store" -f -a "load" -d 'Replace the cluster\'s records in the store with those in a file from store dump; the cluster must have no leader'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from store" -f -a "new-secret" -d 'Replace the secret of the members: a removed host still knows the old one'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from backup" -f -a "list" -d 'Show the backups, and the time range that can be restored'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from backup" -f -a "run" -d 'Make a backup now, and wait until it is complete'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from backup" -f -a "verify" -d 'Read all files of the repository, and name the damaged ones'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from backup" -f -a "drill" -d 'Restore the newest backup as a test, check the copy, and remove it'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from backup" -f -a "dump" -d 'Dump all databases and the roles now, and wait until that is complete'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from backup" -f -a "discard" -d 'Remove the copy that matriarchctl restore has made'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from backup" -f -a "check" -d 'Archive a WAL segment, and check that it arrives in the repository'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from quarantine" -f -a "list" -d 'Show the entries of every member\'s quarantine'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from quarantine" -f -a "show" -d 'Show one entry: its ticket, what was known when it was made, its size'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from quarantine" -f -a "restore" -d 'Replace the member\'s data directory with an entry; the current directory is moved into the quarantine'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from quarantine" -f -a "purge" -d 'Delete an entry permanently. If other members have all its data, one person types the three words that the member\'s log shows; otherwise two people must agree'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from audit" -f -a "verify" -d 'Check that no entry was changed, removed or inserted; exits with 1 if one was'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from approvals" -f -a "list" -d 'Show the requests on the members, who approved them, and which are still pending'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from approvals" -f -a "ask" -d 'Request an action, which another user must approve within 15 minutes: unprotect (switch off the deletion protection of the member\'s data directory), lose (let reinit move this directory into the quarantine, although it may hold the only copy of acknowledged commits) or forget (switch off the protection of the cluster\'s records)'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from approvals" -f -a "agree" -d 'Approve the request of another user; the action starts at once'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from tls" -f -a "on" -d 'Give each member a certificate, and use TLS for REST and replication'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from tls" -f -a "off" -d 'Stop using the certificates of matriarch'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from tls" -f -a "new-authority" -d 'Replace the certificate authority, and the certificates of all members'
complete -c matriarchctl -n "__fish_matriarchctl_using_subcommand help; and __fish_seen_subcommand_from tls" -f -a "new-names" -d 'Put the names that new-authority has added into the certificates'
