# Descriptions and constraints for the schemas in v1/openapi.json. Types and required fields come from the Go types.
# Keys are schema names (see schemas_test.go) and JSON field names. The key "_" describes the schema itself.
# A field's value is either its description or a mapping of JSON Schema keywords.
# After a change, run `go test ./internal/server/api -update`.

Access:
  _: Whether a user may perform an action.
  roles: The roles that allow it, lowest first.
  givers: Users who can assign such a role. Empty if the user has one.
  grant: The grant that allows it without a role, if there is one.
  granted: Whether the user is allowed through the grant rather than a role.

Adopt:
  _: An object that only a node has.
  id: ID of a difference of the kind volume, snapshot or replica.
  name: Defaults to the name that the node has stored. Required for a snapshot.
  project: Defaults to the project that the node has stored.

ArchiveMember:
  _: A file in an archive, or a directory if the name ends in a slash.
  path: Path in the build context.
  content: Contents of a file that has no path.

AuditProblem:
  _: A place where the audit log differs from what the server wrote.
  time: Time of the line, or of the last line before it.
  file: File name in server/audit of the data directory.

AuditRecord:
  _: A request that attempted a change or was denied.
  line: Sequence number in the server's audit log.
  key: ID of the caller's key, or `local` for root on the server. Absent for anonymous callers, and for cluster administrators if a project owner reads the log.
  key_project: The project that owns the key.
  project: The project that the request applied to.
  client: The client's address.
  operation: The route, such as POST /v2/sandboxes.
  "on": The resource in the path.
  made: What the request created.
  outcome: {enum: [done, refused, failed]}
  status: The HTTP status.
  reason: Why the request was denied.
  times: Number of requests that the record represents, if not one.
  user: The user who owns the key, if any.

AuditReport:
  _: The result of verifying the audit log.
  first: The first expected line.
  last: The last line, or 0 if there is none.
  since: Start of the retained records.
  found: Number of problems.
  problems: The first 100 problems.

BackupStatus:
  _: The last backup of the server.
  created_at: Absent if there has been no backup.
  error: Why the last scheduled backup failed.

NodeBackup:
  _: The last backup with the data of the server's own node. Only a single server with a node has one.
  created_at: Absent if there has been none.
  omitted: The volumes that could not be copied, each with the cause.

BeginSecondFactor:
  _: Confirms the user's identity before a second factor is set up.
  password: The user's current password.

Build:
  _: A build with a part of its log.
  state: {enum: [waiting, building, ready, failed]}
  progress: 0 to 1.

BuildStep:
  _: One step of a build.
  type: {enum: [COPY, ENV, RUN, WORKDIR, USER, STAGE, COPY_FROM, UNPACK, RUN_MOUNT]}
  files_hash: Name of the uploaded archive that a COPY step reads.

BuiltinTemplate:
  _: A template whose recipe is part of Cloister.
  build_minutes: The usual duration of its build.
  state: The state of its newest build. Absent if it is not installed.

Caller:
  _: The caller's identity and permissions.
  by:
    description: How the caller authenticated.
    enum: [password, provider, key, root]
  by_code: Set if the session was also authenticated with a second factor.
  user: Absent for project keys.
  project: The project of requests that select none.
  home_project: "A session's default project: the one in which the user has had a role the longest. Absent for keys."
  may: The key's grants in addition to its role.
  role: The user's cluster role.
  projects: The user's role by project.
  grants: The user's grants by project.
  session_id: ID of the current session, as in GET /v1/sessions.
  second_factor: Whether the user has enabled a second factor.
  expires_at: When the session or key expires.

CatalogImage:
  _: A cloud image that can be imported by name.
  checksums: URL of the publisher's list of checksums.

Certificate:
  _: The certificate of the CA, the server or a member.
  role: {enum: [authority, server, node, proxy]}
  warning: The action to take. Absent while the certificate is renewed on time.

Certificates:
  _: The cluster's certificates and the progress of a CA rotation.
  stage:
    description: Set during a CA rotation. Members first learn to trust the new CA (spreading), then get certificates from it (renewing).
    enum: [spreading, renewing]
  waiting: The members that the next stage is waiting for.
  public: Absent unless the setting acme or tls-cert is set.

Change:
  _: The data of a `change` event of GET /v1/watch.
  sandboxes: The current state of changed sandboxes, without access tokens. Ignore one whose generation is lower than the one you have.
  ended: IDs of sandboxes that no longer exist.
  kinds: "Other resource types that changed, named like their list paths: nodes, templates, vms and so on."

ChangeExposure:
  _: Changes to a network's exposure. An entry is a node's name, ID or address, whose processes can then reach the sandboxes; or HOST:PORT[/udp], where HOST is a node or any address, which the sandboxes can then reach; or network/NAME, which connects the two networks.
  expose: Entries to add.
  hide: Entries to remove.

ChangePassword:
  _: The current and the new password.
  new: {minLength: 12}

CheckWorkshopCapacity:
  _: The source, size and seats of a planned workshop, as in CreateWorkshop.
  cpus: {maximum: 255}
  memory_bytes: {maximum: 4398046511104}
  disk_bytes: {maximum: 70368744177664}
  places: {maximum: 1000}

ClusterMember:
  _: A host that has joined.
  role: {enum: [node, proxy, server]}
  key_fingerprint: Hex SHA-256 of its public key.
  made_by: IDs of its ancestor keys, with its creator last. Empty if root on the server created it.
  launch_id: The --id that it was launched with. Absent if it was not launched. A launched host can rejoin until the launch token is replaced.

Connection:
  _: The overlay connection from one node to another.
  from: ID of the first node.
  to: ID of the peer node.
  endpoint: The peer's last known or expected address.
  mtu: Largest packet size, in bytes.
  last_handshake: Time of the last key exchange. Absent if there has been none.
  reason: Why the connection is down. Absent while it works.
  relayed: Why packets are relayed through a server. Absent for a direct connection.
  latency_ms: Round-trip time. Absent if unknown.
  plain: Packets are not encrypted, because of the setting overlay-plain.

CreateBackup:
  _: A backup to create.
  passphrase: Encrypts the backup. At least 12 characters.
  images: Include the files of VM disk images.
  all: Include those, and the templates, snapshots, paused sandboxes, volumes and VM disks on the server's own node.

CreateDiskImage:
  _: A request to create a VM image.
  name: 1 to 128 characters from a-z, 0-9, '.', '_' and '-'.
  family: Groups successive versions of an image. A VM that specifies the family gets the newest.
  version: A display version, such as 12.8.
  file: The name under which the file was uploaded with PUT /v1/files/{hash}.
  url: A URL that the server downloads the file from, instead of an upload.
  debian: A Debian suite, such as bookworm, that the server builds the image from, instead of a file.
  vm: Name or ID of a stopped VM whose disk is copied.
  catalog: A name from GET /v1/image-catalog.
  checksums: URL of a list of SHA-256 or SHA-512 checksums, against which url is verified.

CreateKey:
  _: A request to create an API key. Without a role and without grants, the role is sandboxes.
  role: {enum: [viewer, sandboxes, admin, none]}
  user: "The user who will own it. Default: the calling user or, if the caller is not a user, the project."
  ttl_seconds:
    maximum: 2147483647
    description: Lifetime; 0 for no expiry.
    minimum: 0
  may: Grants in addition to the role, such as create:sandboxes. Without a role, the key has only these.
  of_project: Create a project key, which no user owns and which outlives its creator's account. Requires the session of a project owner.

CreateNetwork:
  _: A request to create a network.
  name: 1 to 63 characters from a-z, 0-9 and '-'.

CreateProject:
  _: A request to create a project.
  name: {pattern: "^[a-z][a-z0-9-]{0,62}$"}
  description: {maxLength: 256}

CreateSandbox:
  _: A request to create a sandbox.
  template:
    description: Template name or ID.
    default: base
  timeout_seconds:
    maximum: 2147483647
    description: "-1 for no timeout."
    default: 300
  resources: Nonzero values override the template's.
  allow_internet: If this is absent, the sandbox has internet access, unless its template or snapshot has outbound rules.
  egress: Outbound rules. With rules, allow_internet false is the same as denying 0.0.0.0/0.
  auto_pause: Pause the sandbox on timeout instead of killing it.
  auto_pause_kind:
    description: "What an automatic pause saves: memory and files, or only files, from which the sandbox boots again."
    enum: [memory, files]
    default: memory
  auto_resume: Resume the paused sandbox when a request arrives.
  idle_timeout: Count the timeout from the last activity instead of from when it was set.
  volumes:
    description: Volumes to mount for its lifetime.
    maxItems: 16
  identity_tokens: The audience of each identity token that injected headers can use, by name.

CreateSecret:
  _: A new secret.
  name: "Up to 128 letters, digits, _ and -, not starting with sec_. It is stored in lower case."
  value: Up to 64 KiB.
  metadata: The key cloister.dev/hosts binds the secret to a comma-separated list of hosts.

CreateSnapshot:
  _: A request to create a snapshot.
  name: "[namespace/]alias[:tag]. A snapshot without a name can only be referred to by ID."
  kind: {enum: [memory, files], default: memory}

CreateTemplate:
  _: A request to build a template from an image or another template, and build steps.
  name: "[namespace/]alias[:tag]"
  sources: "Images to try in order: a registry reference, oci:PATH, docker-archive:PATH, dir:PATH or debian:SUITE."
  from_template: Template name or ID, with an optional tag.
  engine:
    description: The engine that runs its sandboxes. If omitted, the template's current engine is used.
    enum: [gvisor, qemu, container]
  force: Ignore the step cache.
  bare: Use the source image as it is, without installing missing sudo, CA certificates, git or other tools.
  run_env: Environment variables for RUN steps, such as proxy settings. They are neither stored in the template nor part of the cache key.
  secrets: Values for RUN --mount=type=secret, by ID. They are neither stored nor part of the cache key.

CreateToken:
  _: A request to create a join token.
  role: {enum: [node, proxy, server], default: node}
  ttl_seconds: {minimum: 1, maximum: 2592000, default: 3600}
  uses:
    description: Number of hosts that may join with it; 0 for unlimited.
    minimum: 0
    maximum: 1000
    default: 1
  replace:
    description: Let a joining host replace a down node of the same name. That node is removed from the cluster.
    default: false
  allowed_projects: The only projects that its nodes may serve, separated by commas.

CreateUser:
  _: A request to create a user with an initial role.
  name: {pattern: "^[a-z0-9][a-z0-9._-]{0,62}$"}
  role: {enum: [viewer, member, owner, operator, admin]}
  project: "The project of a project role. Default: `default`."
  link_ttl_seconds:
    description: "Lifetime of the link. Default: one hour."
    minimum: 60
    maximum: 2592000

CreateVM:
  _: A request to create a VM.
  name: "A host name: 1 to 63 characters from a-z, 0-9 and '-'."
  cpus:
    description: "Default: 2."
    maximum: 255
  memory_bytes:
    description: "Default: 2 GiB."
    maximum: 4398046511104
  disk_bytes:
    description: "Default: 10 GiB, or more if the image needs it."
    maximum: 70368744177664
  node: "Node name or ID. Default: the scheduler's choice."
  "off": Do not start it.
  closed_ports: Require the traffic token for requests through a proxy. Otherwise anyone who knows its ID can reach its ports, as with sandboxes.
  user: "The user that cloud-init creates at first boot. Cloud images include cloud-init. Default: `user`."
  ssh_keys: Public keys, in the format of NAME.pub files.
  no_password: Allow login only by key. Otherwise a password is generated for the console.
  user_data: User data for cloud-init. It takes precedence over user, ssh_keys and no_password.
  metadata: May contain cloister.dev/node-selector, node-affinity, tolerations and sticky-key, as for a sandbox.
  placement:
    description: "How to choose the node. spread picks the least loaded one. sticky keeps VMs with the same cloister.dev/sticky-key, or else of the same project, together. Default: the scheduler's strategy."
    enum: [spread, binpack, round_robin, sticky]
  egress: The outbound rules. The default is those of a saved image, or else internet access, which empty lists also select.
  firmware: bios, uefi, or uefi-secure for Secure Boot.
  devices: virtio, or compatible for devices that Windows has drivers for.
  tpm: Whether the VM has a TPM 2.0.
  isos: Names of up to two images in the CD drives.

CreateVMCredential:
  _: A request to create a VM credential.
  name: "Name of its holder: 1 to 63 characters without a slash."
  ttl_seconds:
    description: "Lifetime. Default: one day."
    maximum: 31622400

CreateVMSnapshot:
  _: A request to create a VM snapshot.
  name: 1 to 63 characters from a-z, 0-9, '.', '_' and '-', starting with a letter.

CreateVMTicket:
  _: A request to create a ticket.
  for:
    description: What the ticket grants access to.
    enum: [console, screen]

CreateVolume:
  _: A request to create a volume.
  name: 1 to 128 letters, digits, '-' and '_'.
  class: Storage class. If omitted, the default class is used.
  size_bytes:
    description: Size limit, which is allocated on the disk immediately; 0 for none.
    maximum: 1125899906842624
  from: A volume whose files to copy.
  snapshot: Make it read-only.
  host_path: An existing directory of the hosts to use as the volume. It must be within a node's setting host-paths.
  node: Name or ID of the only node that has host_path. Without it, all nodes that have the directory must have the same files in it.
  read_only: Allow no changes to host_path.
  owner: The UID:GID that the files of host_path have in sandboxes. The default is the user of each sandbox.

CreateWebhook:
  _: A request to create a webhook.
  url: {format: uri}
  events: Event types to send. Empty for all.

CreateWorkshop:
  _: A request to create a workshop.
  name: 1 to 40 characters from a-z, 0-9 and '-'.
  template: "The template for sandboxes. Default: base."
  image: The image for VMs.
  cpus:
    description: For VMs only, like memory_bytes and disk_bytes. The defaults are those of CreateVM.
    maximum: 255
  places:
    description: "Number of seats, 1 to 1000. Default: the number of entries in people."
    maximum: 1000
  grace_seconds:
    description: "Time from the deadline until the sandboxes or VMs are deleted. Default: one day."
    maximum: 7776000
  instructions: Markdown, at most 64 KiB.
  people: Restricts the workshop to these participants. If empty, anyone with the link can join.
  egress: The outbound rules of each sandbox or VM.
  title: Free text that participants see instead of the name.
  user_data: cloud-init user data for each VM.
  memory_bytes: {maximum: 4398046511104}
  disk_bytes: {maximum: 70368744177664}

CreatedKey:
  _: A new API key. The secret is only returned once.

CreatedToken:
  _: A new join token. The secret is only returned once.
  servers: HOST:PORT of each server to join through.

CreatedVM:
  _: A new VM. The generated password is only returned once.

CreatedVMCredential:
  _: A new VM credential. The secret is only returned once.
  secret: Send it like an API key, or use it as the SSH user name.
  ssh_address: HOST:PORT of the SSH gateway. Absent if there is none.
  link: Opens the VM's console in a browser. It contains the secret.

CreatedWebhook:
  _: A new webhook. The secret signs its deliveries and is only returned once.

CreatedWorkshop:
  _: A new workshop. The links are only returned once.
  link: The shared link.
  invitations: One link for each invited participant.

Delivery:
  _: The result of sending an event to a webhook.
  id: The value of the webhook-id header, which is the same on every retry.
  state: {enum: [delivered, waiting, failed]}
  time: Time of the last attempt.
  next_time: Time of the next attempt.
  tries_left: Maximum number of remaining attempts. Absent if retries continue for as long as the event is retained.
  status: HTTP status of the response. Absent if there was none.
  answer: The start of the response body, or why there was no response.

Descent:
  _: Everything that a key created, directly or through its descendants.
  access: All other access that the key or its descendants granted.

Directory:
  _: A directory in a sandbox.
  path: Absolute path.
  entries: Sorted by name.

DiskImage:
  _: A disk image that VMs are created from.
  name: Unique within the project.
  family: Groups successive versions of an image. A VM that specifies the family gets the newest.
  version: A display version, such as 12.8.
  state:
    description: "making: the file is being downloaded or built. missing: the server has lost the file."
    enum: [ready, making, failed, missing]
  reason: Why it failed.
  progress: 0 to 1. Absent if unknown.
  digest: "The file's content digest: sha256: and 64 hex digits."
  format: {enum: [qcow2, raw]}
  bytes: File size.
  disk_bytes: Minimum disk size of a VM.
  created_by: ID of the key that created it. Absent for root on the server.
  kind: iso for a CD, or hybrid-iso for a CD that also boots as a disk. Absent for a disk.
  firmware: Default firmware of its VMs.

Drain:
  _: The progress of a drain.
  done_at: When the drain finished or was abandoned.
  error: Why the drain was abandoned.
  moved_volumes: The number of node-local volumes that were moved.
  moved_vms: The number of VMs that were moved.
  stuck: Why no sandbox can be moved at present. The drain will not finish until this is resolved.
  waiting: What else the drain is waiting for.

DrainFailure:
  _: Why a sandbox could not be moved.

DrainNode:
  _: Options for draining a node.
  cordon_owner: "Sets the node's cordon_owner: upgrade or kubernetes. Operators omit it."
  timeout_seconds:
    description: Time limit of the drain; 0 for none.
    maximum: 2592000
  max_parallel:
    description: "Number of sandboxes to move concurrently. Default: 4."
    maximum: 32
  force: Kill sandboxes that cannot be moved.
  all: Also move the VMs, and the local volumes that sandboxes mount.

DrainStep:
  _: What a drain would do with one object.
  kind:
    description: The type of the object.
    enum: [sandbox, volume, vm]
  action:
    description: What happens to it.
    enum: [move, stay, kill]
  reason: Why it would not move.

DuplicateVM:
  _: A request to duplicate a VM.
  name: "A host name: 1 to 63 characters from a-z, 0-9 and '-'."
  node: "Node name or ID. Default: the scheduler's choice."
  placement:
    description: "How to choose the node. spread picks the least loaded one. sticky keeps VMs with the same cloister.dev/sticky-key, or else of the same project, together. Default: the scheduler's strategy."
    enum: [spread, binpack, round_robin, sticky]
  "off": Do not start it.
  metadata: May contain cloister.dev/node-selector, node-affinity, tolerations and sticky-key, as for a sandbox.

EgressCeiling:
  _: All that a project's sandboxes, builds and VMs may reach.
  allow: Addresses, ranges and host names. An empty list allows nothing.

EgressEntry:
  _: A decision on a sandbox's connection or DNS query, or the end of a connection.
  time: Increases strictly within one log.
  protocol: "dns, http or tls for a decision by name. Otherwise tcp, udp, icmp or the number of the IP protocol."
  name: The host name that the sandbox sent.
  verdict: {enum: [allowed, denied]}
  rule: The rule that decided. Absent if none matched.
  reason: Explains a denial that no rule caused, or why an allowed connection failed.
  closed: Marks the second entry of an allowed connection, which has the byte counts.
  skipped: Number of entries before this one that the log's rate limit dropped.

EgressLists:
  _: The lists allow and deny of EgressRules.

EgressProxy:
  _: A SOCKS5 proxy.
  address: HOST:PORT.
  tls: Encrypt the connection to the proxy.
  server_name: "The name in the proxy's certificate. Default: the host of the address."
  ca_cert: PEM certificates that replace the node's roots.

EgressRules:
  _: A sandbox's outbound rules. allow takes precedence over deny, and a destination that matches neither is allowed.
  allow: "Addresses, ranges and host names, such as example.org or *.example.org. Names apply to TCP ports 80 and 443, and require 0.0.0.0/0 in deny."
  deny: Addresses and ranges.
  dns_servers: Addresses that are also allowed while allow has a name. An empty list turns DNS off.
  headers: "Headers for HTTPS requests, by host and then by name. A value can contain ${e2b.secrets.NAME} and ${e2b.identity.tokens.NAME}. Only in requests."
  proxy: Carries all TCP connections. Only in requests.
  inject_hosts: The hosts that get headers. Only in responses.
  proxied: The sandbox has a proxy. Only in responses.

Entry:
  _: A directory entry.
  kind: {enum: [file, directory, link]}
  target: Target of a symbolic link.

Error:
  _: The body of every error response.
  code: The HTTP status.
  error_code: A machine-readable reason, for errors that the status does not identify. Usually absent.

EvacuateNode:
  _: Options for evacuating a node.
  deadline_seconds:
    description: "Time limit. Default: 90."
    maximum: 3600

Evacuation:
  _: The result of an evacuation. It is complete if nothing remains.
  sandboxes: IDs of the sandboxes that another node or the bucket has now.
  vms: IDs of the VMs that were shut down.
  remaining: What would be lost with the node's disk.

Event:
  _: An event.
  project: The project that it occurred in. Cluster events belong to `default`.
  metadata: The metadata of the event's sandbox. Omitted for callers who may not see sandboxes.

ExplainSchedule:
  _: A hypothetical sandbox to schedule.

FactorCode:
  _: A second-factor code.

FinishRestore:
  _: The confirmation that ends a restore.
  force: Finish although a difference is at risk.

Fork:
  _: "The outcome of one fork: a sandbox or an error."

ForkSandbox:
  _: A request to fork a sandbox.
  kind:
    description: What the forks get. With files, each one boots.
    enum: [memory, files]
    default: memory
  count: {minimum: 1, maximum: 100, default: 1}
  timeout_seconds:
    maximum: 2147483647
    description: "-1 for no timeout."
    default: 300

GuestSettings:
  _: The defaults of every process in a sandbox.

HandOutResult:
  _: The outcome of a hand-out for one participant.
  pending: The participant has not joined, and receives the file on joining.
  error: Absent if the participant received the file, or will.

HostProblem:
  _: A condition of a node's host that impairs its sandboxes.
  check: The name of the check in `cloister doctor`.

InstallTemplate:
  _: A request to build a built-in template.
  options: Optional parts to include.
  force: Ignore the step cache.
  run_env: Environment variables for the build, such as proxy settings.

Invitation:
  _: A link for joining a workshop.
  id: Participant ID. Absent for the shared link.

InviteParticipants:
  _: Participants to add to a workshop.

InviteUser:
  _: Options for an invitation link.
  link_ttl_seconds:
    description: "Lifetime of the link. Default: one hour."
    minimum: 60
    maximum: 2592000

InvitedUser:
  _: A user with the link at which they choose a password. The link is only returned once.

IssuedAccess:
  _: Access that a key granted, other than a key or a join token.
  kind: {enum: [user, invitation, password, role, grant, vm_credential, webhook, workshop_links]}
  name: The user, VM, webhook or workshop.
  detail: The role, grant, credential name or webhook URL.
  project: Absent for access to the whole cluster.

JoinWorkshop:
  _: A request to join a workshop.
  token: The part of the link after the workshop ID, or a participant's token.
  name: The name that the organizer sees.
  cookie: Set the participant's token as a cookie, for pages that this server serves. A browser that already has one for the workshop returns to its seat.
  other: Join as a new participant even if the browser has a cookie for a seat.

Key:
  _: An API key, without its secret.
  project: The project that owns it.
  role: {enum: [viewer, sandboxes, admin, none]}
  made_by: IDs of its ancestor keys, with its creator last. Empty if root on the server created it.
  user: The user who owns it, if any. The key has at most that user's permissions.
  expires_at: Absent if it does not expire.
  may: Grants in addition to the role, such as create:sandboxes.

KeyDetails:
  _: An API key with its descendants.

LogEntry:
  _: One line of a log.
  level: {enum: [debug, info, warn, error]}

Member:
  _: A host that joined a cluster. If a Status has it, all other fields of that Status describe only this host.
  role: {enum: [node, proxy, server]}
  servers: HOST:PORT of each server.
  connected: Whether the host is connected to a server.
  refused: Set if the servers reject the host. Explains what to do.

Metric:
  _: One sample of a sandbox's resource usage.
  cpu_used_percent: Percent of one CPU; 200 means two busy CPUs.
  cpu_waited_seconds: Total time that the sandbox has waited behind others for a CPU. The count can restart when the sandbox resumes or moves, or its node restarts. Absent if it is 0, for VMs, and on nodes before 0.6.

MoveVM:
  _: The destination of a VM.
  node: Node name or ID.

MoveVolume:
  _: The destination of a volume.
  node: "Node name or ID. Default: the scheduler's choice."

Network:
  _: A private network whose sandboxes reach each other across nodes.
  name: Unique within the project.
  created_by: ID of the key that created it. Absent for root on the server.
  names: Additional DNS names, each with its IPv4 address.
  machines: The nodes whose processes can reach its sandboxes.
  linked: The networks that it is exposed to. Their members and its own reach each other.
  openings: ADDRESS:PORT or ADDRESS:PORT/udp endpoints that its sandboxes can reach regardless of other restrictions.

NetworkMachine:
  _: A node whose processes can reach the sandboxes of a network.
  address: The node's address as the sandboxes see it. Absent until the node has one.

NetworkMember:
  _: A sandbox in a network.
  name: The value of its metadata key cloister.dev/name.
  host: Its full DNS name in the network.
  address: Fixed for its lifetime.
  silent: Its node is unreachable. It still runs if only the node's daemon has stopped.
  paused: It is paused, or is a stopped VM, so it is not reachable by its name.

Node:
  _: A host that runs sandboxes.
  allowed_projects: The limit for its setting container-projects. Empty means no limit.
  container_projects: The projects that may use its container engine. If there are any, it serves no other project.
  state: {enum: [ready, suspect, down, cordoned, draining, drained]}
  own_labels: The labels that an administrator set. They are also included in labels.
  cordoned: The node gets no new sandboxes, regardless of its state.
  cordon_owner: "What has cordoned the node and will uncordon it: upgrade or kubernetes. Absent for an operator."
  failures: Number of recent failures that the scheduler counts against the node.
  used_cpu: CPU utilization of the host, 0 to 1.
  contention: Share of the last seconds that its busy sandboxes have waited for a CPU, 0 to 1. Absent for nodes before 0.6.
  disk_pressure: Set if the node rejects new sandboxes for lack of disk space. Gives the reason.
  problems: What the node's periodic checks of its host have found. The node still receives sandboxes.
  clock_ahead_seconds: How far the node's clock is ahead of the server's; negative if it is behind. Absent if the skew is harmless.
  address: The address at which other members reach the node. Absent if it is only reachable over its connection to the server.
  vms: Number of VMs whose disks are on the node.
  vm_memory_bytes: Memory of the VMs that are on.
  vm_memory_limit_bytes: Limit for vm_memory_bytes. Absent if only capacity applies.

Outdated:
  _: The sandboxes, templates and snapshots that depend on the sentry of an older gVisor version.
  count: "Includes what items omits: everything beyond 1000 of each kind, and other projects if the request selects one."

OutdatedItem:
  _: A sandbox, or a tag of a template or snapshot.
  kind: {enum: [sandbox, template, snapshot]}
  name: A sandbox ID, or NAME:TAG.
  gvisor: The gVisor version that it depends on.

OwnAccess:
  _: Whether the caller may read a path.

Participant:
  _: A participant of a workshop.
  machine: ID of their sandbox or VM. Absent until they join.
  state: State of that sandbox or VM.

PauseSandbox:
  _: Options for pausing a sandbox.
  kind:
    description: "What to save: memory and files, or only files, from which the sandbox boots again."
    enum: [memory, files]
    default: memory

Person:
  _: A person to invite to a workshop.

PlanTemplate:
  _: A Dockerfile and the file names of its build context.
  dockerfile: At most 128 KiB.
  files: Paths in the build context, such as src/main.py.
  dockerignore: Contents of .dockerignore.
  build_args: Values for ARG, by name.
  from_template: A template that replaces the image in FROM.

PlannedArchive:
  _: A gzipped tar archive to upload with PUT /v1/files/{hash}.
  step: Index of the COPY step that uses it.

PreviewWorkshop:
  _: The token of a workshop link.

ProbedNode:
  _: The result of probing a storage class on a node.
  bytes_per_second: Write throughput.
  flush_seconds: Time until a small write is durable.
  error: Why the node cannot use the class, and how to fix it.

Project:
  _: A project with its resource counts.
  services: The private addresses and ports that its sandboxes, builds and VMs may reach.
  engine:
    description: The default engine of its sandboxes and builds. Absent for the cluster's.
    enum: [gvisor, qemu, container]
  convert_saves: A request to save memory saves only the files if the sandbox's engine cannot save memory.
  checkpoint_every: The default interval between the recovery points of its sandboxes.
  create_wait: How long a create, fork or resume waits for capacity or quota, such as 45s. At most 1h, or off. If it is absent, they wait 30s, and only for capacity.
  build_env:
    description: The variables that a template retains from a build through E2B's API.
    enum: [non-secret, all, none]
  image_user: Sandboxes that are created from an image name use the image's USER and WORKDIR.
  command_text: The records of new sandboxes store the text of commands.
  image_mode:
    description: With docker, builds and pulls leave an image unchanged, and apply its USER and WORKDIR. With e2b, they prepare it as E2B does. Absent for the default.
    enum: [docker, e2b]
  image_name_mode:
    description: The image mode of creates from image names that select none.
    enum: [docker, e2b]
  retain_paused: How long a sandbox stays paused before it is deleted, such as 12h or 30d. Absent for no limit.
  retain_snapshots: How long a snapshot stays unused before it is deleted. Absent for no limit.
  retain_templates: How long a template stays unused before it is deleted. Absent for no limit.
  created_at: Absent for the built-in project `default`.
  created_by: ID of the key that created it. Absent for root on the server.
  sandboxes: Running and paused sandboxes.
  users: Users with a role in it.
  workshops: Absent if there are none.

Provider:
  _: The single sign-on provider. Empty if none is configured.
  issuer: {format: uri}
  client_secret: Set for providers that require a secret from native clients. It is not confidential.
  device_client_id: Set if the device flow has its own client.
  device_secret: The secret of that client, if it has one. It is not confidential.
  scopes: The scopes to request, if they differ from the default.

ProviderAnswer:
  _: The parameters of the provider's redirect.

ProviderLogin:
  _: The URL at which the browser signs in.
  address: {format: uri}

ProviderToken:
  _: The tokens that the provider issued to the client.
  access_token: Lets the server request claims that the ID token lacks from the provider's UserInfo endpoint.
  cookie: Set the token as a cookie, for pages that this server serves, and omit it from the response.

Proxy:
  _: A proxy that is connected or has joined.
  id: "`local` for the proxy in the server's process."
  state:
    description: "starting: it has no routing table yet. leaving: it accepts no new requests. silent: it sends no heartbeats, but may still serve its last routes. unreachable: the server is configured to dial it and cannot; meanwhile no sandbox counts as idle, and a proxy that was never reached has its address as its name and an empty ID."
    enum: [ready, starting, leaving, silent, unreachable, absent]
  address: The client-facing URL that it reports.
  since: When it started.
  heard_at: Time of its last heartbeat.
  behind: Number of routing table changes that it has not applied. Absent if unknown.
  connections: Open client connections.
  requests: Requests in flight, including streams.

PublicCertificate:
  _: The certificate that the API and the proxy present to clients.
  source:
    description: The setting that supplies it. With tls-cert, it is the leader's file.
    enum: [acme, tls-cert]
  expires_at: Absent if there is no certificate.
  warning: Reports a missing or expiring certificate, and the error of the last attempt to replace it.

PullImage:
  _: An image to pull.
  image: A name such as python:3.13, with or without the prefix docker://.

PushTemplate:
  _: The destination of a template's image.
  destination: A registry reference, oci:PATH or docker-archive:PATH.
  node: "ID of the node that pushes the image. It must have a copy. Default: any node that has one."

Quota:
  _: Limits on concurrent usage. An absent field means no limit, except for a project's GPUs.
  sandboxes: Running sandboxes.
  milli_cpu: CPU of running sandboxes.
  memory_bytes: Memory of running sandboxes.
  disk_bytes: Writable disk of running and paused sandboxes.
  creates_per_minute: Creates and forks in any 60 seconds.
  gpus: GPUs of running sandboxes. A project has none until this is set.

RecordBackup:
  _: Where a backup was stored.

RecoverSandbox:
  _: Options for recovering a sandbox.
  timeout_seconds:
    description: "Timeout from now; -1 for none. Default: its original timeout."
    maximum: 2147483647
  host_is_off: States that the host of a sandbox with the cause node_removed is powered off. It needs the permission to remove nodes.

RecoverVM:
  _: Options for recovering an orphaned VM.
  name: "Default: its previous name."

RecoveryCodes:
  _: Single-use codes for signing in without the authenticator app.

Remaining:
  _: Something that only an evacuated node has.
  kind: {enum: [sandbox, snapshot, vm, volume]}
  id: The ID of a sandbox or a snapshot, or the name of a VM or a volume.

RemovedUser:
  _: What was revoked with a deleted user, and what remains.
  keys: Number of revoked keys.
  sessions: Number of revoked sessions.
  sandboxes: Number of the user's remaining sandboxes, by project.
  owners: The remaining owners of each project in which the user had a role or sandboxes. Cluster administrators manage a project without owners.

RenewCertificates:
  _: The members whose certificates to renew.
  members: Names, IDs or ROLE/ID. Empty for all members.

Resources:
  _: An amount of CPU, memory, disk and GPUs.
  milli_cpu:
    description: Thousandths of a CPU.
    x-request-maximum: 1000000000
  memory_bytes: {x-request-maximum: 1125899906842624}
  disk_bytes: {x-request-maximum: 1125899906842624}
  gpus:
    description: Whole GPUs. In a request, 0 inherits the number, and -1 asks for none.
    x-request-maximum: 64
  gpu_model: Words of the model that a sandbox needs, such as h100. In a node's capacity, the full names.

Restore:
  _: How a restored server differs from its nodes.
  pending: True from a restore until it is finished. Meanwhile the server deletes nothing that it has no record of.
  backup_created_at: Absent if the time is unknown.

RestoreDifference:
  _: An object that the server's records and the nodes disagree about.
  kind: One of node, sandbox, snapshot, replica, image, bucket, volume, missing_volume, missing_template, missing_image, vm, project, network, workshop, seat, injection, secret, ceiling, services and retention.
  node: Name of the node that has the object.
  at_risk: Finishing the restore can delete data of the object.
  advice: What the difference is, and how to resolve it.

ResumeSandbox:
  _: Options for resuming a sandbox.
  timeout_seconds:
    description: "-1 for no timeout. Default: the timeout that it was created with, but at least 300; for an idle timeout, the last one that was set."
    maximum: 2147483647
  cold: Boot from the files and discard the saved memory. The status is 501 for a VM sandbox that was paused with its memory.
  allow_damaged: Resume from a checkpoint that is known to be damaged. The sandbox may then have corrupt files or memory.

RollbackSandbox:
  _: The target of a rollback.
  snapshot: ID or name of one of the sandbox's own snapshots.

RosterReport:
  _: A parsed list of participants.
  notes: The encoding, the used and the ignored columns, and each row that was skipped or merged.

RotateAuthority:
  _: Options for a CA rotation.
  finish: Stop waiting for offline hosts. They must join again.

RotateSecret:
  _: A secret's new value.
  metadata: Replaces the metadata, if present. The key cloister.dev/hosts stays unless the request has it.

Room:
  _: How many more default sandboxes the nodes would admit, regardless of quotas.
  resources: The size of one.
  limited_by: The setting that limits the node with the most room. Absent if no node accepts sandboxes.

SandboxLoss:
  _: The latest loss of a sandbox's processes, because only its files could be saved.
  at: The time of that pause.
  cause: The cause of that pause.
  message: Why its memory was not saved.

Sandbox:
  _: A sandbox.
  delete_at: When its project's retention rule deletes it, unless it is resumed first. Absent if no rule applies.
  project: The project that owns it.
  template: The template name that the create request used.
  state: {enum: [creating, running, pausing, paused, resuming, stopping, stopped, migrating, lost, failed]}
  reason: Why it failed or was lost.
  generation: Increases by one with each change.
  end_at: When its timeout expires. Absent if it has none.
  egress: Its outbound rules. If they deny 0.0.0.0/0, allow_internet is false.
  auto_pause: The timeout pauses it instead of killing it.
  auto_pause_kind:
    description: What an automatic pause saves.
    enum: [memory, files]
  auto_resume: A request resumes it while it is paused.
  idle_timeout: The timeout counts from the last activity, so end_at moves.
  engine:
    description: "The engine that runs it. Absent for gvisor."
    enum: [gvisor, qemu, container]
  isolation:
    description: "The boundary between it and its host. An emulated VM is slow and is no security boundary. A container shares the host's kernel."
    enum: [gvisor, vm, emulated-vm, container]
  paused_at: When it was paused.
  paused_kind:
    description: What the pause saved.
    enum: [memory, files]
  paused_bytes: Disk space that the saved state uses.
  recovery_point_at: The time of the saved state to which it can return if its guest is lost. Absent while it is paused.
  recovered_at: When it last returned to a recovery point.
  recovered_from: The time of that recovery point. What it did between that time and the failure is lost.
  cause: "Why it does not execute: request, timeout, quota, workshop, out_of_memory, shutdown, evacuation, move, restart, recovery, low_memory, low_disk, crash, host_failure, damaged, node_down or node_removed. Later versions may add values."
  frozen: It is running, but does not execute until its node has enough disk space or memory. Its timeout is suspended.
  interrupted: The server will run it again without a request.
  recoverable: It is lost or has failed, and has a recovery point.
  damaged: Its checkpoint has failed a verification.
  access_token: Authenticates to the guest agent. Only in responses for a single sandbox.
  volumes: Volumes that are mounted for its lifetime.
  network_address: Its fixed address in its network. The metadata key cloister.dev/network selects the network.

SandboxChange:
  _: Changes to a running sandbox.
  metadata: The keys to set. An empty value removes its key. Keys that start with cloister.dev/ cannot change, except cloister.dev/checkpoint-every.

Schedule:
  _: The nodes that could run a sandbox.
  fits: Number of such sandboxes that the cluster has capacity for.

ScheduledNode:
  _: The scheduler's evaluation of one node.

Scheduler:
  _: The active scheduling policy.
  source: {enum: [settings, api]}

SchedulerFactors:
  _: Overcommit factors for each resource.
  cpu: {maximum: 1000}
  memory: {maximum: 1000}
  disk: {maximum: 1000}

SchedulerPolicy:
  _: How the scheduler chooses nodes. Omitted fields get their defaults.
  strategy: {enum: [spread, binpack, round_robin, sticky]}
  sample:
    description: Number of eligible nodes to compare.
    maximum: 256
  priority_select_num:
    description: Number of top-scoring nodes from which the first choice is drawn.
    maximum: 256
  least_select_name: {enum: [random, weighted]}
  max_creating:
    description: Maximum number of creates in flight on one node.
    maximum: 1000000
  max_failures:
    description: Number of recent failures at which a node is tried last.
    maximum: 1000000
  failure_half_life_seconds: {maximum: 3600}

SchedulerWeights:
  _: The weight of each component of a node's score.
  affinity: {maximum: 1000}
  creating: {maximum: 1000}
  image: {maximum: 1000}
  load: {maximum: 1000}
  sandboxes: {maximum: 1000}
  used_cpu: {maximum: 1000}
  used_memory: {maximum: 1000}
  warm: {maximum: 1000}

SecondFactor:
  _: The URI to load into an authenticator app.
  uri: {format: uri}

Secret:
  _: A secret for header injection. No response has its value.
  version: Starts at 1, and increases with each new value.

Server:
  _: One of the cluster's servers.
  role: {enum: [leader, standby, learner]}
  state: {enum: [ready, syncing, unreachable, unknown]}
  lag: Number of replication log entries that the server has not applied.
  missing_images: Number of disk images that the server has not copied yet.

ServerList:
  _: The servers of the cluster.
  fault_tolerance: How many more servers can fail before the cluster loses its quorum.

Session:
  _: A signed-in user's session.
  address: The client's address at sign-in.
  client: The client's User-Agent.

SetPassword:
  _: A password to set with an invitation.
  invitation: The part of the link after the user name.
  password: {minLength: 12}

SetQuota:
  _: Changes to a quota. Omitted fields are unchanged, and 0 removes a limit, or a project's GPUs.
  sandboxes: {minimum: 0, maximum: 9223372036854775807}
  milli_cpu: {minimum: 0, maximum: 9223372036854775807}
  memory_bytes: {minimum: 0, maximum: 9223372036854775807}
  disk_bytes: {minimum: 0, maximum: 9223372036854775807}
  creates_per_minute: {minimum: 0, maximum: 100000}
  gpus: {minimum: 0, maximum: 9223372036854775807}

SetRole:
  _: A role to assign. An empty role removes the current one.
  role: {enum: ["", viewer, member, owner, operator, admin]}
  last: Allow removing the role from the last cluster administrator or the last project owner. Otherwise that fails with the error_code last_of_role, except that a cluster administrator who omits the field may remove the last owner.

SetTags:
  _: Tags to add to a build.
  from:
    description: An existing tag of the build.
    default: default

SetTimeout:
  _: A new timeout for a sandbox.
  timeout_seconds:
    description: Seconds from now; 0 expires it immediately, and -1 removes the timeout.
    maximum: 2147483647
  extend_only: Never shorten the timeout.

SetVMPassword:
  _: A new password for a VM's user.
  password: By default, the server generates one.

SignIn:
  _: A user's credentials.
  code: A second-factor code or a recovery code. If one is required and missing, the error_code is second_factor_required.
  cookie: Set the token as a cookie, for pages that this server serves, and omit it from the response.

Snapshot:
  _: The saved state of a sandbox.
  delete_at: When its project's retention rule deletes it, unless it is used first. Absent if no rule applies.
  id: A name or template ID, with a tag. Use it as the template of a new sandbox.
  sandbox_id: The source sandbox.
  kind: {enum: [memory, files]}
  bytes: Disk space that it uses.

StartedBuild:
  _: A build or push that has started.

StartedSession:
  _: A new session. The token is only returned once, and is absent if it was set as a cookie.

Status:
  _: An overview of the cluster.
  domain: Set if sandboxes have host names of the form PORT-ID.DOMAIN. May include a port.
  project: Set if the counts of sandboxes and templates cover one project and nodes are omitted.
  machines_alone: Set if the caller may not read projects, so that sandboxes and templates are omitted.
  nodes: Number of nodes by state.
  sandboxes: Number of sandboxes by state.
  frozen: Number of running sandboxes that are frozen because their node is low on disk space or memory.
  sandboxes_here: Number of sandboxes by state in the request's project, if sandboxes covers all projects.
  behind: Always absent, because a server refuses hosts before 0.6.
  backup: Only for cluster administrators.
  upgrade_pending: Sandboxes share no memory until `cloister upgrade --finish`. Only for cluster administrators.
  image_format: 1 while new images stay compatible with releases before 0.5, and 2 after `cloister upgrade --finish`. Only for cluster administrators.
  old_templates: Templates that `cloister template install NAME --force` moves to a newer Debian release. Only for cluster administrators.
  old_agents: The number of templates that `cloister template update-agent` would update. Only for cluster administrators.
  restore_pending: A restore is not finished. Only for cluster administrators.

StepDown:
  _: Selects the next leader.
  to: The ID or name of a ready standby. If it is absent, the leader chooses one.

StorageClass:
  _: Defines where the files of volumes are stored.
  driver: {enum: [local, bucket, path, nfs, ceph, gluster, exec]}
  parameters: Driver parameters.
  reclaim:
    description: What happens to the files of a deleted volume.
    enum: [delete, keep]
    default: delete
  default: Volumes that specify no class use this one.
  configured: It is built in or defined in the server's settings.

Tag:
  _: The build that a tag points to.

Taint:
  _: Keeps sandboxes off a node unless they tolerate it.
  effect: {enum: [NoSchedule, PreferNoSchedule]}

Template:
  _: "What sandboxes start from: a set of names, and a build for each tag."
  delete_at: When its project's retention rule deletes it, unless it is used first. Absent if no rule applies.
  checkpoint_every: The interval between the recovery points of its sandboxes.
  project: The project that owns it.
  kind: {enum: [template, snapshot]}
  tags: The build of each tag. A name without a tag means the tag `default`.
  builds: Newest first.
  source_sandbox: For a snapshot, the sandbox that it was last saved from.
  placement: "How many nodes fetch it in advance: on_demand, all, or a number of at least 1. Empty for the cluster's default."
  node_selector: A label selector that nodes must match.
  node_affinity: Node preferences, as SELECTOR*WEIGHT;...
  tolerations: The taints that its sandboxes tolerate.
  idle_timeout: The timeouts of its sandboxes count from their last activity.
  engine:
    description: The engine that runs its sandboxes. Absent if their project selects it.
    enum: [gvisor, qemu, container]
  egress: The outbound rules of its builds, and of its sandboxes that request none.

TemplateBuild:
  _: One build of a template.
  agent_outdated: The guest agent is from an earlier release. Snapshots and cached images are not marked.
  added_bytes: The part of `image_bytes` that the build's node did not share with earlier images.
  state: {enum: [waiting, building, ready, failed]}
  failed_step: A step number starting at 1, `base` or `finalize`.
  checkpoint:
    description: Absent if the build is only a root file system.
    enum: [memory, files]
  source: What it was built from.

TemplatePlan:
  _: A planned build. `template` is the body for POST /v1/templates, without the name and the files_hash of each COPY.

TerminalNews:
  _: A control message from a terminal.
  process: Sent first. Use it to reattach.
  replay: The next message is earlier output. Do not respond to terminal queries in it.
  columns: The width that the participant set, when viewing a participant's terminal.
  exit: "Sent last: the exit code, or -1 if it is no longer known."

TerminalSize:
  _: The message that a client sends to resize a terminal.

Token:
  _: A join token, without its secret.
  role: {enum: [node, proxy, server]}
  state: {enum: [valid, expired, used, revoked]}
  uses: Number of hosts that may join with it; 0 for unlimited.
  used: Number of hosts that have joined with it.
  replace: A joining host may replace a down node of the same name.
  made_by: IDs of its ancestor keys, with its creator last. Empty if root on the server created it.
  allowed_projects: The only projects that its nodes may serve.

TokenUse:
  _: A host that joined with a token.
  member: ROLE/ID.

UpdateNetwork:
  _: Changes to a network.
  names: DNS names to add, each with its IPv4 address. An empty address removes the name.

AllowProjects:
  _: The projects that a node may serve. Set exactly one field.
  projects: At most 1000 names, including those that the node serves now.
  all: Remove the limit.

UpdateNode:
  _: Changes to a node. Omitted fields are unchanged.
  cordon_owner: "Sets the node's cordon_owner: upgrade or kubernetes. Operators omit it."
  labels: A null value removes the label.

UpdateProject:
  _: Changes to a project.
  services: Replaces the private services that its sandboxes, builds and VMs may reach, as ADDRESS:PORT or ADDRESS:PORT/udp. At most 64.
  engine:
    description: The default engine of its new sandboxes and builds. Empty for the cluster's.
    enum: [gvisor, qemu, container, ""]
  convert_saves: A request to save memory saves only the files if the sandbox's engine cannot save memory. Otherwise it is rejected.
  checkpoint_every: The interval between the recovery points of its new sandboxes, such as 5m. Empty or off for none.
  create_wait: How long a create, fork or resume waits for capacity or quota, such as 45s. At most 1h, or off. If it is empty, they wait 30s, and only for capacity.
  build_env:
    description: The variables that a template retains from a build through E2B's API.
    enum: [non-secret, all, none]
  image_user: Sandboxes that are created from an image name use the image's USER and WORKDIR.
  command_text: The records of new sandboxes store the text of commands.
  image_mode:
    description: With docker, builds and pulls leave an image unchanged, and apply its USER and WORKDIR. With e2b, they prepare it as E2B does. With auto, the default, image names and the tasks of evaluation frameworks get docker, and other builds e2b.
    enum: [auto, docker, e2b]
  retain_paused: How long a sandbox stays paused before it is deleted, such as 12h or 30d. Empty or off for no limit.
  retain_snapshots: How long a snapshot stays unused before it is deleted. Empty or off for no limit.
  retain_templates: How long a template stays unused before it is deleted. Empty or off for no limit.

UpdateTemplate:
  _: Changes to a template. Omitted fields are unchanged.
  checkpoint_every: The interval between the recovery points of its new sandboxes, such as 5m, or off. Empty for that of their project.
  placement: "How many nodes fetch it in advance: on_demand, all, or a number of at least 1. Empty for the cluster's default."
  node_selector: A label selector that nodes must match.
  node_affinity: Node preferences, as SELECTOR*WEIGHT;...
  tolerations: The taints that its sandboxes tolerate.
  idle_timeout: The timeouts of its sandboxes count from their last activity.
  engine:
    description: The engine that runs its sandboxes. Empty for that of their project.
    enum: [gvisor, qemu, container, ""]
  egress: The default outbound rules. Empty lists remove them.

UpdateUser:
  _: Changes to a user.
  mail: New email address. An empty string removes it.

UpdateVM:
  _: Changes to a VM. Omitted fields are unchanged.
  closed_ports: As in CreateVM.
  cpus:
    description: Only while the VM is stopped.
    maximum: 255
  memory_bytes:
    description: Only while the VM is stopped.
    maximum: 4398046511104
  disk_bytes:
    description: Only while the VM is stopped. The disk cannot shrink.
    maximum: 70368744177664

UpdateVolume:
  _: Changes to a volume.
  size_bytes:
    description: Must be larger than the current size.
    maximum: 1125899906842624

UpdateWebhook:
  _: Changes to a webhook. Omitted fields are unchanged.
  url: {format: uri}

UpdateWorkshop:
  _: Changes to a workshop. Omitted fields are unchanged.
  instructions: Markdown. Participants see the change immediately.
  places: {maximum: 1000}

Upload:
  _: The upload progress of a file.

Usage:
  _: A project's usage on one day.
  day: {format: date}
  sandbox_hours: Running time of sandboxes.
  cpu_hours: Requested CPU time.
  used_cpu_hours: Consumed CPU time.
  gpu_hours: Time for which sandboxes had GPUs.
  memory_gib_hours: Requested memory.
  disk_gib_hours: Writable disk of running and paused sandboxes.
  created: New sandboxes and forks.
  most_sandboxes: Peak number of running sandboxes.

Use:
  _: Current usage of the resources that a quota limits.
  sandboxes: Running sandboxes.

User:
  _: A user of the cluster.
  role:
    description: Cluster role, if any.
    enum: [operator, admin]
  projects:
    description: Role by project name.
    additionalProperties: {type: string, enum: [viewer, member, owner, guest]}
  password: Whether the user has set a password.
  grants: Grants by project, such as create:sandboxes. A user who has only grants in a project is a guest there.
  provider: The user signs in through the single sign-on provider and needs no password.

UtilizationSample:
  _: The physical capacity and the measured use of hosts at one time.
  contention: The highest CPU contention among the nodes, 0 to 1. Absent if none reports it.

VM:
  _: A VM with its own disk and operating system.
  name: Unique within the project.
  state:
    description: "unknown: its node is unreachable. suspended: the guest OS is asleep."
    enum: [creating, running, paused, suspended, stopping, stopped, crashed, unknown]
  reason: The reason for the state.
  cause: "Why its node has paused or stopped it: low_disk or shutdown. Later versions may add values."
  interrupted: Its node will start it again without a request.
  since: When it entered the state.
  node_id: The node that stores its disk.
  accel:
    description: "The accelerator: kvm, or the much slower emulator tcg."
    enum: [kvm, tcg]
  addresses: The guest's addresses while it runs, as its agent reports them. Without an agent, the first address that it uses in ARP.
  user: The user that was created at first boot.
  image: The image that its disk was created from.
  auto_start: It starts when its host boots.
  closed_ports: Requests to its ports through a proxy need the traffic token.
  traffic_token: Send it in the header E2b-Traffic-Access-Token to reach closed ports. Only in responses for a single VM, if the caller may use it.
  snapshots: Disk snapshots, oldest first.
  created_by: ID of the key that created it. Absent for root on the server.
  egress: Its outbound rules.
  firmware: bios, uefi, or uefi-secure for Secure Boot.
  devices: virtio, or compatible for devices that Windows has drivers for.
  tpm: Whether the VM has a TPM 2.0.
  isos: Names of up to two images in the CD drives.
  readiness: While the VM runs, booting, ready once its guest agent responds, or no_agent. Nodes of version 0.2 do not report it.
  protected: Blocks deletion and rollback.
  keyboard: Keyboard layout of its image, if known.

VMAction:
  _: Options for a VM action.
  grace_seconds:
    description: "Time for the guest to shut down before it is powered off; 0 powers it off immediately. Default: 60."
    maximum: 3600

VMCredential:
  _: Grants access to the console and SSH of one VM, and nothing else.
  name: Name of its holder.
  created_at: When it was created.
  expires_at: When it expires and its connections close.
  created_by: ID of the key that created it. Absent for root on the server.

VMLogin:
  _: An account in a VM.

VMSnapshot:
  _: A snapshot of a VM's disk.

VMTicket:
  _: A single-use credential for clients that cannot set headers, such as browsers that open a WebSocket.
  ticket: The secret.
  path: The path to open, with the ticket in its query.
  expires_at: When it expires if it is unused.

Volume:
  _: Storage that outlives the sandboxes that mount it.
  name: Unique within the project.
  class: Its storage class.
  node_id: The node that stores its files.
  host_path: The directory of the hosts that has its files. Absent if Cloister manages them.
  read_only: The host directory allows no changes.
  owner: The UID:GID that the files of the host directory have in sandboxes.
  shared: Any number of sandboxes may write concurrently. Otherwise it allows one writer or any number of readers.
  created_by: ID of the key that created it. Absent for root on the server.
  mounted_by: IDs of the sandboxes that mount it, including paused ones.
  token: Grants access to its files for as long as the caller's key or session may use volumes. Only in responses for a single volume.
  size_bytes: Size limit. Absent if only the disk limits it.
  snapshot: It is a read-only, point-in-time copy of another volume.
  copied_at: Data written before this time is in a backup that survives the node. Absent for classes without backups, and before the first backup.
  copy_error: Why there is no newer backup.
  moving_to: The node that it is moving to.
  moved_bytes: Bytes transferred to that node so far.

VolumeMount:
  _: A volume mounted in a sandbox.
  sub_path: The directory of the volume to mount, as a relative path without symbolic links. A writable mount creates it. Absent for the whole volume.
  volume: Volume name. Requests may also use the ID.
  path: Mount point in the sandbox.

Webhook:
  _: Sends a project's events to a URL.
  url: {format: uri}
  events: Event types to send. Absent for all.

WaitingCreates:
  _: The creates that wait for room, by what they lack.
  longest_seconds: How long the oldest has waited.

Workshop:
  _: Gives each participant a sandbox or VM until a deadline.
  name: Unique within the project.
  template: The template of its sandboxes.
  image: The image of its VMs.
  places: Number of seats.
  taken: Number of assigned seats.
  joined: Number of participants who have joined.
  deadline: When the sandboxes or VMs stop.
  delete_at: When they are deleted.
  stopped: They have been stopped.
  open: Anyone with the link can join, not only invited participants.
  instructions: Markdown.
  participants: Absent in lists of workshops.
  created_by: ID of the key that created it. Absent for root on the server.
  egress: The outbound rules of each sandbox or VM.
  title: Free text that participants see instead of the name.

WorkshopCapacity:
  _: How many seats the nodes could run now.
  fits: At most the requested number of seats.

WorkshopPlace:
  _: A participant's seat.
  workshop: Workshop name.
  link: Returns to this seat from any browser.
  kind: {enum: [sandbox, vm]}
  machine: ID of the sandbox or VM.
  user: The VM's login name.
  password: The VM's console password.
  instructions: Markdown.
  token: The participant's token. Send it like an API key. Only in the response to a join without a cookie.

WorkshopPreview:
  _: What the holder of a link sees before joining.

WorkshopScreen:
  _: The terminal that a participant last typed in.
  shown: The most recent raw terminal output.

WorkshopScreens:
  _: The terminals of a workshop's participants.
  next: Pass it as since in the next request.

SandboxRecord:
  _: A sandbox's whole life. Its node measures everything except guest_commands. Until the sandbox ends, the measurements are those of its latest event.
  node_id: Its latest node.
  state: Stays failed or lost after a kill.
  end: The type of the event that ended it, such as killed, timed_out, failed or lost.
  incomplete: Why measurements are missing. Absent if none is.
  create_wait_seconds: From the create's arrival until the sandbox ran.
  cpu_waited_seconds: The wait for a CPU on a busy node.
  cpu_throttled_seconds: The wait at its own CPU limit.
  oom_kills: Processes that were killed for memory.
  killed_processes: Up to 8 of the names that they gave themselves.
  freezes: How often the cluster stopped it for a shortage, a quota or a host's shutdown.
  denied_connections: The denials in its egress log.
  denied_destinations: Up to 8 of their names or addresses.

Disturbance:
  _: Something other than a sandbox's own work that may have changed its result.
  kind: {enum: [out_of_memory, disk_full, starved, throttled, denied, frozen, lost, expired, disconnected, damaged, dropped]}

GuestCommands:
  _: What a guest has reported of the commands that clients started. Root in the sandbox can forge it.
  partial: Whether the sandbox has run since its guest last reported.
  failed: Those with an exit code other than 0, except after a timeout.
  latest: The last 100. Only the request for one record returns them.

GuestCommand:
  _: One command of a sandbox.
  exit_code: Absent if it was still running. After a signal, 128 plus the signal's number.
  text: Its first 256 bytes, if the project stores command text and the caller may use sandboxes.

Report:
  _: A summary of the records of a job's sandboxes.
  active: The sandboxes that have not ended. The distributions omit them, and those with incomplete records.
  disturbed_by: The number of sandboxes for each kind of disturbance.
  disturbed: The newest 250 of each kind, the rarest kind first.
  ends: The number of sandboxes for each way to end.
  peak: The most sandboxes that existed at once.
  timeline: Up to 60 intervals of step_seconds.
  memory: Up to 1,000 sandboxes, oldest first. In a larger job, each is the fullest of a run of neighbors.

Distribution:
  _: One measurement of a job's sandboxes.
  name: duration_seconds, or the name of a field of a record.

Advice:
  _: A change that a job's records support.
  topic: {enum: [memory, disk, workers, cpu, egress, timeout]}

ReportStep:
  _: An interval of a job.
  started: The sandboxes that started in it.
  disturbed: The disturbed ones among them.
  peak: The most sandboxes that existed at once.

MemoryPoint:
  _: A sandbox's peak memory and its limit.
