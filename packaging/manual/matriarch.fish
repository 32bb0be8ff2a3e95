# Print an optspec for argparse to handle cmd's options that are independent of any subcommand.
function __fish_matriarch_global_optspecs
    string join \n version validate-config i/ignore-listen-port p/print generate-sample-config generate-config dsn= from-patroni= members= name= scope= memory= replace to= backup= stop-at-gap credentials-file= stanza= repository-time= restore-from= h/help
end

function __fish_matriarch_needs_command
    # Figure out if the current invocation already has a command.
    set -l cmd (commandline -opc)
    set -e cmd[1]
    argparse -s (__fish_matriarch_global_optspecs) -- $cmd 2>/dev/null
    or return
    if set -q argv[1]
        # Also print the command, so this can be used to figure out what it is.
        echo $argv[1]
        return 1
    end
    return 0
end

function __fish_matriarch_using_subcommand
    set -l cmd (__fish_matriarch_needs_command)
    test -z "$cmd"
    and return 1
    contains -- $cmd[1] $argv
end

complete -c matriarch -n "__fish_matriarch_needs_command" -l dsn -d 'With --generate-config: how to connect to that server as a superuser [default: libpq\'s variables]' -r
complete -c matriarch -n "__fish_matriarch_needs_command" -l from-patroni -d 'With --generate-config: Patroni\'s configuration on this host. Its running cluster, on any store, is prepared for a move to the embedded store. --members may add a witness' -r -F
complete -c matriarch -n "__fish_matriarch_needs_command" -l members -d 'With --generate-config: all members of a new cluster, also this one, such as n1=10.0.0.1,n2=10.0.0.2,n3=10.0.0.3. A name that begins with witness is a host without Postgres. With sites, write n1=10.0.0.1@east. A server that runs on this host is taken over' -r
complete -c matriarch -n "__fish_matriarch_needs_command" -l name -d 'With --members: the name of this node [default: the member that has an address of this host]' -r
complete -c matriarch -n "__fish_matriarch_needs_command" -l scope -d 'With --members: the name of the cluster [default: main]' -r
complete -c matriarch -n "__fish_matriarch_needs_command" -l memory -d 'With --members: the memory that this node may use, such as 4GB [default: MATRIARCH_MEMORY, or all of the host]' -r
complete -c matriarch -n "__fish_matriarch_needs_command" -l to -d 'With --restore-from: a time, an LSN or point:NAME [default: the end of the archive]' -r
complete -c matriarch -n "__fish_matriarch_needs_command" -l backup -d 'With --restore-from: begin with this backup [default: the newest one before the target]' -r
complete -c matriarch -n "__fish_matriarch_needs_command" -l credentials-file -d 'With --restore-from: a file with options of pgBackRest, such as the keys, the endpoint and the pass phrase' -r -F
complete -c matriarch -n "__fish_matriarch_needs_command" -l stanza -d 'With --restore-from: the name of the cluster in the repository [default: --scope]' -r
complete -c matriarch -n "__fish_matriarch_needs_command" -l repository-time -d 'With --restore-from: read a bucket with versions as it was at this time, such as "2026-12-24 17:45:00+00"' -r
complete -c matriarch -n "__fish_matriarch_needs_command" -l restore-from -d 'A new cluster gets the data and the settings of the backups in this directory or s3://BUCKET/PATH' -r
complete -c matriarch -n "__fish_matriarch_needs_command" -l version -d 'Print the version'
complete -c matriarch -n "__fish_matriarch_needs_command" -l validate-config -d 'Check the configuration, print every problem, and exit'
complete -c matriarch -n "__fish_matriarch_needs_command" -s i -l ignore-listen-port -d 'With --validate-config: ignore ports that are in use'
complete -c matriarch -n "__fish_matriarch_needs_command" -s p -l print -d 'With --validate-config: print the merged configuration, without passwords'
complete -c matriarch -n "__fish_matriarch_needs_command" -l generate-sample-config -d 'Write a configuration for a new node to CONFIGFILE, which must not exist, or print it'
complete -c matriarch -n "__fish_matriarch_needs_command" -l generate-config -d 'Write a configuration for the Postgres server that runs here, or if there is none, for a new cluster; or print it'
complete -c matriarch -n "__fish_matriarch_needs_command" -l replace -d 'With --restore-from: replace the lost cluster, with its backups, pools and alerts [default: make a copy]'
complete -c matriarch -n "__fish_matriarch_needs_command" -l stop-at-gap -d 'With --restore-from: end at a WAL segment that is missing in the archive, and lose the later ones'
complete -c matriarch -n "__fish_matriarch_needs_command" -s h -l help -d 'Print help'
complete -c matriarch -n "__fish_matriarch_needs_command" -a "run" -d 'Run the daemon'
complete -c matriarch -n "__fish_matriarch_needs_command" -a "container" -d 'Run the daemon in a container, with a configuration from the environment'
complete -c matriarch -n "__fish_matriarch_needs_command" -a "witness" -d 'Run a witness: a voting member of the embedded store, without Postgres'
complete -c matriarch -n "__fish_matriarch_needs_command" -a "join" -d 'Make this host a member of a running cluster, with the arguments that matriarchctl member add prints'
complete -c matriarch -n "__fish_matriarch_needs_command" -a "check" -d 'Check a configuration, print every problem, and exit'
complete -c matriarch -n "__fish_matriarch_needs_command" -a "schema" -d 'Print a JSON schema of the configuration, for editors'
complete -c matriarch -n "__fish_matriarch_needs_command" -a "doctor" -d 'Check this host: print what the daemon lacks here and how to correct it; changes nothing'
complete -c matriarch -n "__fish_matriarch_needs_command" -a "inspect" -d 'Read an entry of the quarantine with psql or another client, from a temporary copy'
complete -c matriarch -n "__fish_matriarch_needs_command" -a "guard" -d 'Protect the shells of this host: the prompt shows the role, and rm and mv refuse data directories'
complete -c matriarch -n "__fish_matriarch_needs_command" -a "shell" -d 'Open a shell that cannot write or delete the node\'s data, not even as root'
complete -c matriarch -n "__fish_matriarch_needs_command" -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c matriarch -n "__fish_matriarch_using_subcommand run" -s h -l help -d 'Print help'
complete -c matriarch -n "__fish_matriarch_using_subcommand container" -l members -d 'All members, such as n1=host1,n2=host2,n3=host3' -r
complete -c matriarch -n "__fish_matriarch_using_subcommand container" -l statefulset -d 'In place of --members: the StatefulSet of this pod' -r
complete -c matriarch -n "__fish_matriarch_using_subcommand container" -l restore-from -d 'A new cluster gets the data and the settings of the backups in this directory or s3://BUCKET/PATH' -r
complete -c matriarch -n "__fish_matriarch_using_subcommand container" -l to -d 'With --restore-from: a time, an LSN or point:NAME [default: the end of the archive]' -r
complete -c matriarch -n "__fish_matriarch_using_subcommand container" -l backup -d 'With --restore-from: begin with this backup [default: the newest one before the target]' -r
complete -c matriarch -n "__fish_matriarch_using_subcommand container" -l credentials-file -d 'With --restore-from: a file with options of pgBackRest, such as the keys, the endpoint and the pass phrase' -r -F
complete -c matriarch -n "__fish_matriarch_using_subcommand container" -l stanza -d 'With --restore-from: the name of the cluster in the repository [default: --scope]' -r
complete -c matriarch -n "__fish_matriarch_using_subcommand container" -l repository-time -d 'With --restore-from: read a bucket with versions as it was at this time, such as "2026-12-24 17:45:00+00"' -r
complete -c matriarch -n "__fish_matriarch_using_subcommand container" -l replace -d 'With --restore-from: replace the lost cluster, with its backups, pools and alerts [default: make a copy]'
complete -c matriarch -n "__fish_matriarch_using_subcommand container" -l stop-at-gap -d 'With --restore-from: end at a WAL segment that is missing in the archive, and lose the later ones'
complete -c matriarch -n "__fish_matriarch_using_subcommand container" -s h -l help -d 'Print help'
complete -c matriarch -n "__fish_matriarch_using_subcommand witness" -s h -l help -d 'Print help'
complete -c matriarch -n "__fish_matriarch_using_subcommand join" -s h -l help -d 'Print help'
complete -c matriarch -n "__fish_matriarch_using_subcommand check" -s h -l help -d 'Print help'
complete -c matriarch -n "__fish_matriarch_using_subcommand schema" -s h -l help -d 'Print help'
complete -c matriarch -n "__fish_matriarch_using_subcommand doctor" -s h -l help -d 'Print help'
complete -c matriarch -n "__fish_matriarch_using_subcommand inspect" -s c -l config -d 'The configuration: a YAML file, or a directory of them [default: /etc/matriarch/matriarch.yml]' -r -F
complete -c matriarch -n "__fish_matriarch_using_subcommand inspect" -l directory -d 'A new directory for the copy [default: beside the data directory]' -r -F
complete -c matriarch -n "__fish_matriarch_using_subcommand inspect" -s h -l help -d 'Print help'
complete -c matriarch -n "__fish_matriarch_using_subcommand help; and not __fish_seen_subcommand_from run container witness join check schema doctor inspect guard shell help" -f -a "run" -d 'Run the daemon'
complete -c matriarch -n "__fish_matriarch_using_subcommand help; and not __fish_seen_subcommand_from run container witness join check schema doctor inspect guard shell help" -f -a "container" -d 'Run the daemon in a container, with a configuration from the environment'
complete -c matriarch -n "__fish_matriarch_using_subcommand help; and not __fish_seen_subcommand_from run container witness join check schema doctor inspect guard shell help" -f -a "witness" -d 'Run a witness: a voting member of the embedded store, without Postgres'
complete -c matriarch -n "__fish_matriarch_using_subcommand help; and not __fish_seen_subcommand_from run container witness join check schema doctor inspect guard shell help" -f -a "join" -d 'Make this host a member of a running cluster, with the arguments that matriarchctl member add prints'
complete -c matriarch -n "__fish_matriarch_using_subcommand help; and not __fish_seen_subcommand_from run container witness join check schema doctor inspect guard shell help" -f -a "check" -d 'Check a configuration, print every problem, and exit'
complete -c matriarch -n "__fish_matriarch_using_subcommand help; and not __fish_seen_subcommand_from run container witness join check schema doctor inspect guard shell help" -f -a "schema" -d 'Print a JSON schema of the configuration, for editors'
complete -c matriarch -n "__fish_matriarch_using_subcommand help; and not __fish_seen_subcommand_from run container witness join check schema doctor inspect guard shell help" -f -a "doctor" -d 'Check this host: print what the daemon lacks here and how to correct it; changes nothing'
complete -c matriarch -n "__fish_matriarch_using_subcommand help; and not __fish_seen_subcommand_from run container witness join check schema doctor inspect guard shell help" -f -a "inspect" -d 'Read an entry of the quarantine with psql or another client, from a temporary copy'
complete -c matriarch -n "__fish_matriarch_using_subcommand help; and not __fish_seen_subcommand_from run container witness join check schema doctor inspect guard shell help" -f -a "guard" -d 'Protect the shells of this host: the prompt shows the role, and rm and mv refuse data directories'
complete -c matriarch -n "__fish_matriarch_using_subcommand help; and not __fish_seen_subcommand_from run container witness join check schema doctor inspect guard shell help" -f -a "shell" -d 'Open a shell that cannot write or delete the node\'s data, not even as root'
complete -c matriarch -n "__fish_matriarch_using_subcommand help; and not __fish_seen_subcommand_from run container witness join check schema doctor inspect guard shell help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
