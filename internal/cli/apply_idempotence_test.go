package cli

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"sigs.k8s.io/yaml"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/catalog"
)

// baseDocuments lists valid YAML documents for each resource kind. To test a field, the test sets
// it in each document in turn, and uses the first document that is accepted.
var baseDocuments = map[string][]string{
	"network": {
		`spec: {overlay: {}}`,
		`spec: {bridged: {bridge: sample}}`,
		`spec: {bridged: {bridge: sample, subnets: [192.0.2.0/24], range: 192.0.2.100-192.0.2.150}}`,
		`spec: {bridged: {bridge: eth0}}`,
	},
	"volume": {`spec: {sizeBytes: 8MiB}`, `spec: {sizeBytes: 8MiB, store: local}`, `spec: {snapshotVolume: data, snapshot: sample}`},
	"share":  {`spec: {sizeBytes: 320MiB}`, `spec: {snapshotShare: files, snapshot: sample}`},
	"machine": {
		`spec: {image: debian, diskBytes: 8MiB}`,
		`spec: {image: debian, stopped: true, cd: cd, firmware: uefi, volumeIds: [data], model: {chipset: q35}}`,
		`spec: {image: app-disk, container: {imageId: app-disk}}`,
		`spec: {image: debian, stopped: true, startOrder: 1}`,
		`spec: {image: root-disk, container: {system: true}}`,
	},
	"external-share": {`spec: {nfs: "nas:/media"}`, `spec: {smb: //nas/media, username: me}`, `spec: {hostPath: /srv, servers: [s1]}`},
	"route":          {`spec: {host: example.com, machine: target, port: 80}`},
	"domain":         {`spec: {}`},
	"device-pool": {
		`spec: {pciIds: ["10de:2204"]}`,
		`spec: {usbIds: ["0529:0001"]}`,
	},
	"notifier": {
		`spec: {webhookUrl: "https://example.com/hunter2"}`,
		`spec: {smtpServer: "example.com:25", from: a@example.com, to: [b@example.com]}`,
	},
	"app": {
		`spec: {template: {container: {imageId: app}}}`,
		`spec: {instances: 3, template: {container: {imageId: app}}}`,
		`spec: {job: {schedule: "0 3 * * *"}, template: {container: {imageId: app}}}`,
		`spec: {template: {container: {bus: true}}}`,
		`spec: {volumes: [{name: copies, path: /run/secrets}], template: {container: {imageId: app}}}`,
	},
	"backup-target": {`{spec: {recoveryKey: ` + sampleKey + `, url: ` + sampleRepository + `}}`},
	"backup-policy": {`spec: {target: nas, schedule: "0 2 * * *"}`},
	"project":       {`spec: {}`},
	"group":         {`spec: {}`},
	"user":          {`spec: {}`},
	"firewall":      {`spec: {networkId: default, action: allow}`},
	"floating-ip":   {`spec: {networkId: office, ips: [192.0.2.7], to: {machineId: target}}`},
}

// sampledKinds lists the kinds that need base documents. A store cannot be created without Ceph, so
// TestStore in test/e2e applies its documents instead. TestRegistry does so for registries, and
// TestComposeKeysConverge for secrets.
var sampledKinds = slices.DeleteFunc(slices.Clone(apply.Kinds), func(kind string) bool { return kind == "secret" || kind == "store" || kind == catalog.KindRegistry })

// minimalMessages holds the required fields of each protobuf message type. The test adds these
// fields when it sets a field in a message that the YAML document does not contain yet.
var minimalMessages = map[protoreflect.Name]string{
	"BackupHooks":      `{before: [sync]}`,
	"DirectBoot":       `{kernel: kernel}`,
	"FloatingIPPort":   `{port: 80}`,
	"BgpPeer":          `{address: 192.0.2.1, as: 64512, ownAs: 64513}`,
	"NetworkInterface": `{networkId: default}`,
	"PortRange":        `{first: 1}`,
	"AppDependency":    `{app: other}`,
	"AppVolume":        `{name: new, path: /data}`,
	"PublishedPort":    `{clusterPort: 8080, guestPort: 80}`,
	"RoleBinding":      `{role: viewer, project: default}`,
	"TmpfsMount":       `{path: /cache}`,
	"Ulimit":           `{name: core, hard: -1}`,
	"ContainerDevice":  `{hostPath: /dev/fuse}`,
	"HostEntry":        `{name: db, address: 192.0.2.7}`,
	"SecretRef":        `{name: key}`,
	"ShareGrant":       `{cidr: 192.0.2.0/24}`,
	"ShareMount":       `{name: files, path: /files}`,
}

// fieldSamples holds extra test values, keyed by field name. A field needs an entry if it rejects
// the generic test value for its type, or if the cluster normalises its values. Each value must be
// valid in at least one of baseDocuments.
var fieldSamples = map[protoreflect.FullName][]string{
	"FloatingIPSpec.ips":                {`[192.0.2.9]`, `["2001:DB8:0::7", 192.0.2.9]`},
	"FloatingIPSpec.network_id":         {`office`},
	"FloatingIPTarget.machine_id":       {`target`},
	"BgpPeer.address":                   {`"2001:DB8::1"`},
	"Container.environment":             {`[A=1]`},
	"Container.image_id":                {`app`, `ID-app`},
	"Container.reload_signal":           {`SIGHUP`},
	"Container.work_dir":                {`/srv/`},
	"MachineSpec.cd":                    {`cd`},
	"MachineSpec.floppy":                {`debian`},
	"MachineSpec.image":                 {`debian`},
	"MachineSpec.machine_version":       {`"7.2"`},
	"MachineSpec.on":                    {`s1`},
	"VolumeSpec.image":                  {`debian`},
	"VolumeSpec.on":                     {`s2`},
	"VolumeSpec.snapshot_volume":        {`data`},
	"FirewallPeer.label":                {`key=value`},
	"FirewallPeer.machine_id":           {`target`},
	"FirewallPeer.subnet":               {`192.0.2.7`, `"2001:DB8::/32"`},
	"FirewallRuleSpec.network_id":       {`office`},
	"CloudInit.network_config":          {`"version: 2"`},
	"CloudInit.password_hash":           {`$6$salt$hash`},
	"CloudInit.ssh_keys":                {`[ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl]`},
	"HealthCheck.http_path":             {`/ready`},
	"Job.schedule":                      {`"0 4 * * *"`},
	"Job.time_zone":                     {`Europe/Berlin`},
	"Bridged.gateway":                   {`192.0.2.1`},
	"Bridged.range":                     {`192.0.2.10-192.0.2.20`},
	"Bridged.subnets":                   {`[192.0.2.0/23]`},
	"Limits.disk_iops":                  {`100`},
	"Container.capabilities":            {`[SYS_PTRACE, IPC_OWNER]`},
	"Container.drop_capabilities":       {`[ALL]`},
	"Container.restart":                 {`always`, `"on-failure:3"`},
	"Container.stop_signal":             {`SIGINT`},
	"Container.sysctls":                 {`{net.core.somaxconn: "1024"}`},
	"Container.dns_servers":             {`[192.0.2.53]`},
	"ContainerDevice.host_path":         {`/dev/net/tun`},
	"ContainerDevice.path":              {`/dev//other`},
	"HostEntry.address":                 {`host-gateway`, `"2001:DB8::1"`},
	"TmpfsMount.path":                   {`/var//cache/`},
	"TmpfsMount.mode":                   {`"1777"`},
	"SecretRef.mode":                    {`"0440"`},
	"Ulimit.name":                       {`memlock`},
	"Container.pids_limit":              {`100`},
	"Container.messaging_group":         {`subject`},
	"MachineSpec.boot_url":              {`http://192.0.2.1/boot`},
	"MachineSpec.max_memory_bytes":      {`4GiB`},
	"MachineSpec.volume_ids":            {`[data]`},
	"MachineSpec.cpuset":                {`"3,0-1"`},
	"MachineSpec.huge_page_bytes":       {`2MiB`},
	"DevicePoolSpec.pci_ids":            {`["8086:10fb", "10de:2204"]`},
	"DevicePoolSpec.usb_ids":            {`["0529:0002"]`},
	"DevicePoolSpec.locations":          {`[s2, s1]`},
	"DevicePoolSpec.projects":           {`[default]`},
	"ExternalShareSpec.nfs":             {`"[2001:DB8::1]:/other/"`},
	"ExternalShareSpec.smb":             {`//nas/other`},
	"ExternalShareSpec.host_path":       {`/srv//other`},
	"ExternalShareSpec.servers":         {`[s2, s1]`},
	"ExternalShareSpec.projects":        {`[default]`},
	"ExternalShareSpec.password_secret": nil, // TestApplyBackupTarget covers such fields.
	"DirectBoot.kernel":                 {`kernel`},
	"DirectBoot.initrd":                 {`initrd`},
	"MachineSpec.system_uuid":           {`8c5f7c1e-3b52-4d0a-9f11-0123456789ab`},
	"Model.cpu_type":                    {`host`},
	"Model.profile":                     {`legacy`},
	"NetworkInterface.addresses":        {`[10.7.0.9]`, `["FD00:7:0::9", 10.7.0.9]`},
	"NetworkInterface.allowed_ips":      {`["FD00:7:0::99", 192.168.0.0/24]`},
	"NetworkInterface.allowed_macs":     {`["00:00:5E:00:01:07"]`},
	"NetworkInterface.trunk_vlans":      nil, // needs a bridged network; see TestNICOptions
	"Overlay.mtu":                       {`1300`},
	"PublishedPort.address":             {`127.0.0.1`, `"0::1"`},
	"NetworkInterface.mac":              {`"52:54:00:AB:CD:EF"`},
	"NetworkInterface.network_id":       {`default`, `user`},
	"NotifierSpec.webhook_url":          {`https://example.com/other`},
	"NotifierSpec.smtp_server":          {`"example.com:587"`},
	"NotifierSpec.from":                 {`c@example.com`},
	"NotifierSpec.to":                   {`[d@example.com, c@example.com]`},
	"Overlay.subnets":                   {`[10.9.0.0/16]`, `["FD00:9::/64", 10.9.0.0/16]`},
	"AppVolume.file_system":             {`xfs`},
	"AppVolume.path":                    {`/srv//data/`},
	"ShareSpec.snapshot_share":          {`files`},
	"ShareGrant.cidr":                   {`192.0.2.7`, `"2001:DB8::/32"`},
	"ShareMount.name":                   {`files`},
	"ShareMount.path":                   {`/srv//files/`},
	"ShareSpec.memory_bytes":            {`1GiB`},
	"ShareSpec.network_id":              {`default`},
	"ShareSpec.size_bytes":              {`640MiB`},
	"SecretRef.name":                    {`cert`},
	"SecretRef.path":                    {`/etc//key`},
	"ShareSpec.store":                   {`mirror`},
	"Storage.store":                     {`mirror`},
	"ProjectSpec.network_ids":           {`[office]`},
	"RoleBinding.project":               {`default`},
	"UserSpec.roles":                    {`[{role: viewer, cluster: true}]`},
	"BackupPolicySpec.target":           {`nas`},
	"BackupPolicySpec.schedule":         {`"@hourly"`},
	"BackupPolicySpec.time_zone":        {`Europe/Berlin`},
	"BackupPolicySpec.projects":         {`[default]`},
	"BackupTargetSpec.url":              {sampleRepository + "/"},
	"BackupTargetSpec.projects":         {`[default]`},
	"BackupTargetSpec.verify_schedule":  {`never`},
	"BackupTargetSpec.prune_schedule":   {`"@weekly"`},
	"BackupTargetSpec.recovery_key":     {strings.ToLower(sampleKey)},
	// TestApplyBackupTarget covers these fields, which need secrets.
	"BackupTargetSpec.credentials":         nil,
	"BackupTargetSpec.credentials_secret":  nil,
	"BackupTargetSpec.recovery_key_secret": nil,
	// TestHostPath covers these fields, which exclude a share's name.
	"ShareMount.external":       nil,
	"ShareMount.sub_path":       nil,
	"RouteSpec.host":            {`"*.example.com"`},
	"RouteSpec.path_prefix":     {`/`, `/Api//v1/`},
	"RouteSpec.machine":         {`target`},
	"RouteSpec.allowed_sources": {`[192.0.2.7, "2001:DB8::/32"]`},
	"RouteSpec.app":             nil, // TestRoutes in test/e2e applies it.
	"DomainSpec.projects":       {`[default]`},
	// These fields need an encryption key. TestRouteCertificates in test/e2e applies them.
	"DomainSpec.certificate_pem":        nil,
	"DomainSpec.key_pem":                nil,
	"DomainSpec.key_secret":             nil,
	"DomainSpec.dns_provider":           nil,
	"DomainSpec.dns_credentials":        nil,
	"DomainSpec.dns_credentials_secret": nil,
	"DomainSpec.dns_resolvers":          nil,
	// These fields need an S3 or SFTP server.
	"BackupTargetSpec.endpoint":    nil,
	"BackupTargetSpec.region":      nil,
	"BackupTargetSpec.ca_pem":      nil,
	"BackupTargetSpec.host_key":    nil,
	"BackupTargetSpec.object_lock": nil,
	"BackupTargetSpec.as_of":       nil,
	// TestAccessCommands covers these fields, which depend on other fields or documents.
	"RoleBinding.cluster": nil,
	"UserSpec.groups":     nil,
	"UserSpec.password":   nil,
	// These fields need an encryption key or a certificate. TestNotifier applies them.
	"NotifierSpec.secret":    nil,
	"NotifierSpec.smtp_user": nil,
	"NotifierSpec.ca_pem":    nil,
	// Only the share service sets these fields, so no document has a valid value.
	"ServerMount.path":      nil,
	"ServerMount.server_id": nil,
}

// samplesFor returns non-zero values of a field, in YAML.
func samplesFor(f protoreflect.FieldDescriptor) []string {
	if samples, ok := fieldSamples[protoreflect.FullName(f.Parent().Name()).Append(f.Name())]; ok {
		return samples
	}
	sample := "2"
	switch {
	case f.IsMap():
		return []string{"{key: value}"}
	case f.Kind() == protoreflect.BoolKind:
		sample = "true"
	case f.Kind() == protoreflect.EnumKind:
		sample = string(f.Enum().Values().Get(1).Name())
	case f.Kind() == protoreflect.StringKind, f.Kind() == protoreflect.BytesKind:
		sample = "sample"
	case isDuration(f):
		sample = "90s"
	case f.Message() != nil:
		return nil // a message has no sample of its own; its fields are tested individually
	case strings.Contains(string(f.Name()), "bytes"):
		sample = "192MiB"
	}
	if f.IsList() {
		sample = "[" + sample + "]"
	}
	return []string{sample}
}

// zeroOf returns the zero value of a field, in YAML.
func zeroOf(f protoreflect.FieldDescriptor) string {
	switch {
	case f.IsList():
		return "[]"
	case isDuration(f):
		return "0s"
	case f.Message() != nil:
		return "{}"
	case f.Kind() == protoreflect.EnumKind:
		return string(f.Enum().Values().Get(0).Name())
	case f.Kind() == protoreflect.BoolKind:
		return "false"
	case f.Kind() == protoreflect.StringKind, f.Kind() == protoreflect.BytesKind:
		return `""`
	}
	return "0"
}

func isDuration(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && f.Message().FullName() == "google.protobuf.Duration"
}

// fieldPath is the path from a request to one of its fields.
type fieldPath []protoreflect.FieldDescriptor

// documentPaths returns the paths of the fields in a document. That of a resource has no meta and no status.
func documentPaths(request proto.Message) []fieldPath {
	paths := fieldPaths(request.ProtoReflect().Descriptor(), nil)
	if schema.KindOf(request) == "" {
		return paths
	}
	meta := new(argonv1.Meta).ProtoReflect().Descriptor().Fields()
	paths = slices.DeleteFunc(paths, func(p fieldPath) bool { return p[0].Name() != "spec" })
	return append(paths, fieldPath{meta.ByName("name")}, fieldPath{meta.ByName("labels")}, fieldPath{meta.ByName("deletion_protection")})
}

func fieldPaths(m protoreflect.MessageDescriptor, parent fieldPath) (paths []fieldPath) {
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		if schema.IsInputOnly(f) { // Documents cannot have it.
			continue
		}
		path := append(slices.Clone(parent), f)
		paths = append(paths, path)
		if f.Message() != nil && !f.IsMap() && !isDuration(f) {
			paths = append(paths, fieldPaths(f.Message(), path)...)
		}
	}
	return paths
}

// document returns the YAML document "base" with the field at path set to the given value.
func (a *applyTester) document(kind, base string, path fieldPath, value string) string {
	parse := func(text string) (v any) {
		a.must(yaml.Unmarshal([]byte(text), &v))
		return v
	}
	root := parse(base).(map[string]any)
	root["kind"], root["name"] = kind, "subject"
	at := root
	for _, f := range path[:len(path)-1] {
		if at[f.JSONName()] == nil {
			at[f.JSONName()] = parse(cmp.Or(minimalMessages[f.Message().Name()], "{}"))
			if f.IsList() {
				at[f.JSONName()] = []any{at[f.JSONName()]}
			}
		}
		if f.IsList() {
			at = at[f.JSONName()].([]any)[0].(map[string]any)
		} else {
			at = at[f.JSONName()].(map[string]any)
		}
	}
	last := path[len(path)-1]
	at[last.JSONName()] = parse(value)
	if last.Parent().Name() == "HealthCheck" && !slices.Contains([]protoreflect.Name{"port", "command", "disabled"}, last.Name()) {
		at["port"] = 80
	}
	text, err := json.Marshal(root)
	a.must(err)
	return string(text)
}

// applyInTurn applies documents one after the other, and then removes the objects that they
// created. It returns an error if the first document is rejected. It ignores errors from later
// documents, because some fields are immutable.
func (a *applyTester) applyInTurn(documents ...string) error {
	defer a.reset(a.fixtures)
	if err := a.applyTwice(documents[0]); err != nil {
		return err
	}
	for _, text := range documents[1:] {
		_ = a.applyTwice(text)
	}
	return nil
}

// testValue tests one value of one field, using the first document in baseDocuments that is valid
// with that value. It creates an object with the value, sets the field to zero, and then restores
// the value. If every document is rejected, it returns the rejection messages.
func (a *applyTester) testValue(kind string, path fieldPath, value string) (rejections []string) {
	for _, base := range baseDocuments[kind] {
		with, without := a.document(kind, base, path, value), a.document(kind, base, path, zeroOf(path[len(path)-1]))
		err := a.applyInTurn(with, without, with)
		if err == nil {
			_ = a.applyInTurn(without, with) // ignore the error, because the field may be required
			return nil
		}
		rejections = append(rejections, fmt.Sprintf("%s: %v", with, err))
	}
	return rejections
}

// TestApplyIsIdempotent checks that applying a document a second time changes nothing, both after a
// creation and after an update. It uses reflection to cover every field of every resource kind. If
// the test fails for a new field, handle that field in the kind's descriptor in apply, or
// add a value to fieldSamples.
func TestApplyIsIdempotent(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	// Several resource kinds share the same message types, so a test value counts as covered if any
	// kind accepts it.
	covered, rejected := map[string]bool{}, map[string][]string{}
	for _, kind := range sampledKinds {
		documents, err := apply.Read("test", []byte("{name: a, kind: "+kind+"}"))
		if err != nil || len(baseDocuments[kind]) == 0 {
			t.Fatalf("kind %s needs a base document (error: %v)", kind, err)
		}
		for _, path := range documentPaths(documents[0].Request) {
			f := path[len(path)-1]
			samples := samplesFor(f)
			if len(samples) == 0 {
				a.testValue(kind, path, zeroOf(f))
			}
			for _, sample := range samples {
				key, rejections := fmt.Sprintf("%s = %s", f.FullName(), sample), a.testValue(kind, path, sample)
				covered[key], rejected[key] = covered[key] || len(rejections) == 0, append(rejected[key], rejections...)
			}
		}
	}
	for _, key := range slices.Sorted(maps.Keys(covered)) {
		if !covered[key] {
			t.Errorf("%s is not tested, because every base document rejects it:\n%s", key, strings.Join(rejected[key], "\n"))
		}
	}
}
