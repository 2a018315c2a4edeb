package e2e_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephtest"
	"github.com/argon-cluster/argon/test/harness"
)

// tofu runs OpenTofu with this tree's provider, as a remote client of a cluster.
type tofu struct {
	imageCluster

	program string
	env     []string
}

// startTofu starts a cluster of three servers. They run the given executable, or else that of this tree.
func startTofu(t *testing.T, binary string) tofu {
	t.Helper()
	harness.NeedRoot(t)
	root := harness.Root(t)
	program, plugins := filepath.Join(root, "build/opentofu/bin/tofu"), filepath.Join(root, "build/test/terraform")
	if _, err := os.Stat(program); err != nil {
		t.Skip("requires OpenTofu (make test-terraform)")
	}
	plugin := filepath.Join(plugins, "terraform-provider-argon")
	must(t, harness.Make(plugin, exec.Command("go", "build", "-C", filepath.Join(root, "terraform"), "-trimpath", "-o", plugin)))
	c := imageCluster{harness.Up(t, devcluster.Options{Servers: 3, Netns: true, Binary: binary}), t.TempDir()}
	c.prints("client create tofu certs", "")
	c.write("tofurc", `provider_installation {
		dev_overrides { "registry.terraform.io/argon-cluster/argon" = %q }
	}`, plugins)
	c.locally("cp " + root + "/terraform/examples/provider/provider.tf .")
	return tofu{c, program, append(os.Environ(), "TF_CLI_CONFIG_FILE="+c.dir+"/tofurc", "TF_CLI_ARGS=-no-color", "ARGON_CERTS="+c.dir+"/certs")}
}

// start starts a command. The returned function waits for it.
func (f tofu) start(line string) (*os.Process, func() (string, error)) {
	var out bytes.Buffer
	cmd := exec.CommandContext(f.T.Context(), f.program, strings.Fields(line)...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = f.dir, f.env, &out, &out, &syscall.SysProcAttr{Setpgid: true}
	must(f.T, f.AtClients(cmd.Start))
	return cmd.Process, func() (string, error) {
		err := cmd.Wait()
		return out.String(), err
	}
}

func (f tofu) run(line string) string {
	f.T.Helper()
	_, wait := f.start(line)
	out, err := wait()
	if err != nil {
		f.T.Fatalf("tofu %s: %v\n%s", line, err, out)
	}
	return out
}

// edit replaces a text in a file of the configuration, and returns a function that undoes that.
func (f tofu) edit(file, from, to string) (undo func()) {
	f.T.Helper()
	was, err := os.ReadFile(filepath.Join(f.dir, file+".tf"))
	if err != nil || !bytes.Contains(was, []byte(from)) {
		f.T.Fatalf("%s lacks %q: %v", file, from, err)
	}
	f.write(file+".tf", "%s", strings.Replace(string(was), from, to, 1))
	return func() { f.write(file+".tf", "%s", was) }
}

// plans requires the actions of a plan, each as "ACTION ADDRESS" and in the order of the addresses.
func (f tofu) plans(when string, want ...string) {
	f.T.Helper()
	text := f.run("plan -out plan")
	var plan struct {
		Changes []struct {
			Address string
			Change  struct{ Actions []string }
		} `json:"resource_changes"`
	}
	must(f.T, json.Unmarshal([]byte(f.run("show -json plan")), &plan))
	var got []string
	for _, c := range plan.Changes {
		if action := strings.Join(c.Change.Actions, "+"); action != "no-op" && action != "read" {
			got = append(got, action+" "+c.Address)
		}
	}
	if !slices.Equal(got, want) || want == nil && strings.Contains(text, "Warning about") {
		f.T.Errorf("%s: got the plan %q, want %q:\n%s", when, got, want, text)
	}
}

// applies requires a plan, applies it, and requires that nothing is left to do.
func (f tofu) applies(when string, want ...string) {
	f.T.Helper()
	f.plans(when, want...)
	f.run("apply plan")
	f.plans("after " + when)
}

// refuses requires that a plan fails after an edit.
func (f tofu) refuses(file, from, to, want string) {
	f.T.Helper()
	defer f.edit(file, from, to)()
	_, wait := f.start("plan")
	if out, err := wait(); err == nil || !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
		f.T.Errorf("the plan with %s: got %v, want an error with %q:\n%s", to, err, want, out)
	}
}

// inventory returns the names of all resources in the cluster, except for the data in the VOLUME of seededImage.
func (f tofu) inventory(s *devcluster.Server) (names []string) {
	for _, kind := range schema.Kinds() {
		res, err := f.API(s).Resources.ListResources(f.T.Context(), &argonv1.ListResourcesRequest{Kind: kind})
		must(f.T, err)
		for _, r := range res.GetResources() {
			if meta := schema.Unwrap(r).GetMeta(); !strings.Contains(meta.GetName(), "-conf-") {
				names = append(names, fmt.Sprint(kind, "/", meta.GetName(), meta.GetLabels()))
			}
		}
	}
	return names
}

// useExamples configures the example of every kind, with local images.
func (f *tofu) useExamples() {
	f.locally(`for d in ` + harness.Root(f.T) + `/terraform/examples/resources/*; do cp $d/resource.tf ${d##*/argon_}.tf; done
		rm store.tf; mkdir backups; cp ` + harness.TinyImage(f.T) + ` disk.img`)
	saveSeededImage(f.T.(*testing.T), f.dir+"/app.tar", "1")
	files := &httptest.Server{Config: &http.Server{Handler: http.FileServer(http.Dir(f.dir))}}
	must(f.T, f.AtClients(func() (err error) {
		files.Listener, err = net.Listen("tcp", net.JoinHostPort(devcluster.LANAddress, "0"))
		return err
	}))
	files.Start()
	f.T.Cleanup(files.Close)
	for url, file := range map[string]string{`"debian:13"`: "disk.img", `"oci://nginx:1.27"`: "app.tar"} {
		data, err := os.ReadFile(filepath.Join(f.dir, file))
		must(f.T, err)
		f.edit("image", url, fmt.Sprintf("\"%s/%s\"\nsha256 = \"%x\"", files.URL, file, sha256.Sum256(data)))
	}
	f.edit("backup_target", "/mnt", f.dir)
	f.edit("floating_ip", "192.0.2.10", "10.91.0.70")
	f.edit("machine", `"2GiB"`, `"256MiB"`)
	f.edit("machine", `"10GiB"`, `"64MiB"`)
	f.env = append(f.env, "TF_VAR_registry_password=hunter2", "TF_VAR_database_password=hunter2", "TF_VAR_recovery_key="+repo.NewKey().Encode())
	f.prints("cluster set --import-allow "+devcluster.LANAddress, "")
	f.prints("network create lan --bridge br0 --subnet 10.91.0.0/24 --range 10.91.0.50-10.91.0.60", "")
}

// reimport forgets all resources, and imports them by their names.
func (f tofu) reimport(want ...string) {
	var state struct {
		Resources []struct {
			Mode, Type, Name string
			Instances        []struct{ Attributes struct{ Name string } }
		}
	}
	must(f.T, json.Unmarshal([]byte(f.run("state pull")), &state))
	var blocks strings.Builder
	for _, r := range state.Resources {
		if r.Mode == "managed" {
			fmt.Fprintf(&blocks, "import {\nto = %s.%s\nid = %q\n}\n", r.Type, r.Name, r.Instances[0].Attributes.Name)
		}
	}
	f.write("imports.tf", "%s", blocks.String())
	f.locally("rm terraform.tfstate*")
	f.applies("the import", want...)
	f.locally("rm imports.tf")
}

// TestTerraformExamples takes the provider's examples through changes, an import and the loss of a server.
func TestTerraformExamples(t *testing.T) {
	t.Parallel()
	f := startTofu(t, "")
	f.useExamples()
	f.locally("mkdir -p root/sbin; cp $(command -v busybox) root/sbin/init; tar -C root -cf root.tar .")
	f.prints("image import root root.tar --format root-disk", "")
	before := f.inventory(f.S(1))
	f.write("container.tf", `resource "argon_machine" "box" {
		name         = "box"
		image        = "root"
		memory_bytes = "64MiB"
		stop_timeout = "1s"
		container    = { system = true }
		networks     = [{ network_id = "default" }]
	}`)
	f.write("data.tf", `data "argon_machine" "db" { name = argon_machine.db.name }
		output "cpus" { value = data.argon_machine.db.cpus }`)
	if out := f.run("apply -auto-approve"); !regexp.MustCompile(`cpus = 2\s+db_address = "10\.20\.0\.`).MatchString(out) {
		t.Errorf("the outputs are wrong:\n%s", out)
	}
	f.plans("after the creation")
	f.locally("! grep -e hunter2 -e AAAAC3 terraform.tfstate")

	f.refuses("volume", `"1GiB"`, `"1MiB"`, "shrink")
	f.refuses("firewall_rule", `"deny"`, `"drop"`, "want one of allow, deny")
	f.refuses("machine", "cpus ", "firmware = \"uefi\"\ncpus ", "stopped")
	f.refuses("network", `"10.20.0.0/24"`, `"10.21.0.0/33"`, "subnet")
	f.refuses("volume", "replicas ", "image = \"missing\"\nreplicas ", "would destroy data")
	f.refuses("volume", `= "data"`, `= "renamed"`+"\nimage = \"missing\"", "would destroy data")
	f.refuses("volume", "replicas ", "image = \"missing\"\nlabels = { a = uuid() }\nreplicas ", "would destroy data")
	f.refuses("volume", "replicas ", "project = \"missing\"\nreplicas ", "would destroy data")
	f.refuses("machine", "argon_image.debian.name", `"missing"`, "would destroy data")
	undo := f.edit("floating_ip", "10.91.0.70", "10.91.0.71")
	f.plans("a new address", "delete+create argon_floating_ip.db")
	undo()

	f.edit("machine", `"64MiB"`, `"128MiB"`)
	f.edit("machine", "office.id }]", `office.id }, { network_id = "default" }]`)
	f.edit("volume", `"1GiB"`, "\"2GiB\"\ndeletion_protection = true")
	f.applies("larger disks and another NIC", "update argon_machine.db", "update argon_volume.data")
	f.refuses("volume", "replicas ", "on = \"s1\"\nreplicas ", "deletion_protection = false")
	f.edit("volume", "deletion_protection = true", "")
	f.edit("network", `name    = "office"`, `name = "work"`)
	f.edit("app", "instances = 2", "")
	f.applies("a rename and two removed attributes", "update argon_app.web", "update argon_network.office", "update argon_volume.data")

	undo = f.edit("app", "template = {", `volumes = [{ name = "web-conf-cache", path = "/cache", size_bytes = "64MiB" }]`+"\ntemplate = {")
	f.applies("a volume beside that of the image", "update argon_app.web")
	undo()
	f.applies("the removal of that volume", "update argon_app.web")

	f.env = append(f.env, "TF_VAR_database_password=other")
	f.edit("secret", "= 1", "= 2")
	f.applies("a new secret", "update argon_secret.database")
	f.Eventually("the app has the new secret", func() bool {
		out, _ := f.S(1).Exec(t.Context(), "app", "exec", "web", "--", "sh", "-c", "echo $DATABASE_PASSWORD")
		return strings.TrimSpace(out) == "other"
	})
	f.prints("machine set db --label a=b --priority high", "")
	f.prints("machine rename db other", "")
	f.prints("route rm www.example.com", "")
	f.applies("changes by hand", "update argon_machine.db", "create argon_route.www")

	undo = f.edit("machine", "cpus ", "labels = { a = \"b\" }\nlifecycle { ignore_changes = [priority] }\ncpus ")
	f.prints("machine set db --priority high", "")
	f.applies("a change beside an ignored one", "update argon_machine.db")
	f.prints("machine show db -o json", "PRIORITY_HIGH")
	undo()
	const ssh, www = "{ cluster_port = 2222, guest_port = 22 }", "{ cluster_port = 8080, guest_port = 80 }"
	f.edit("machine", "cpus ", "ports = ["+ssh+", "+www+"]\ncpus ")
	f.applies("two ports", "update argon_machine.db")
	undo = f.edit("machine", ssh+", "+www, www+", "+ssh)
	f.applies("another order of the ports", "update argon_machine.db")
	undo()
	f.refuses("machine", "cpus ", "labels = { a = null }\ncpus ", "null")
	f.edit("machine", "cpus ", "on = \"s1\"\ncpus ")
	f.run("apply -auto-approve")
	f.edit("machine", `"s1"`, `"s2"`)
	f.applies("another first server", "update argon_machine.db")

	f.reimport("update argon_secret.database") // It sends the value, because secrets_version is new.
	f.edit("share", "office.id", "office.name")
	f.edit("network", `"work"`, `"home"`)
	f.edit("machine", "cpus ", "priority = \"low\"\ncpus ")
	f.applies("a rename after the import", "update argon_machine.db", "update argon_network.office", "update argon_share.files")
	f.prints("machine migrate db", "")
	f.plans("after a live migration")
	lost := f.ByName(f.Running(f.S(1), "db"))
	must(t, lost.Kill(t.Context()))
	f.plans("during a failover")
	f.Running(f.Other(lost.Name), "db", lost.Name)
	f.plans("after a failover")
	must(t, lost.Start(t.Context()))

	if out := f.run("destroy -auto-approve"); !strings.Contains(out, "web-conf-") {
		t.Errorf("the destruction does not name the volumes that the app leaves:\n%s", out)
	}
	if after := f.inventory(f.Other(lost.Name)); !slices.Equal(after, before) {
		t.Errorf("after the destruction: got %q, want %q", after, before)
	}
}

// TestTerraformUpgrade applies a configuration to an old cluster, which is then upgraded and rebalanced.
func TestTerraformUpgrade(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "argon")
	install(t, binaryAt(t, providerFrom), path)
	f := startTofu(t, path)
	f.prints("image import tiny "+harness.TinyImage(t), "")
	f.locally("cp $(command -v busybox) .")
	f.prints("image import busybox busybox --format app", "")
	f.prints("cluster set --balance off", "")
	f.write("main.tf", `resource "argon_network" "lab" {
		name    = "lab"
		overlay = {}
	}
	resource "argon_machine" "vm" {
		count        = 3
		name         = "vm${count.index}"
		image        = "tiny"
		on           = "s1"
		memory_bytes = "128MiB"
		stop_timeout = "1s"
		rebalance    = "always"
		networks     = [{ network_id = argon_network.lab.id }]
	}
	resource "argon_app" "db" {
		name     = "db"
		volumes  = [{ name = "data", path = "/data", size_bytes = "32MiB" }]
		template = { stop_timeout = "1s", container = { image_id = "busybox", arguments = ["sleep", "9999"] } }
	}`)
	f.run("apply -auto-approve")

	install(t, harness.Binary(t), path)
	for _, s := range f.Servers() {
		f.ReplaceDaemon(s, (*devcluster.Server).Reload)
	}
	f.Eventually("the upgrade is finished", func() bool {
		_, err := f.S(1).Exec(t.Context(), "upgrade", "finish")
		return err == nil
	})
	f.plans("after an upgrade")

	f.prints("balance run", "")
	f.Eventually("a machine has left s1", func() bool {
		return slices.ContainsFunc([]string{"vm0", "vm1", "vm2"}, func(name string) bool { return f.Running(f.S(1), name) != "s1" })
	})
	f.plans("after a rebalance")
}

// TestTerraformRestore restores a volume in place, which gives the volume another ID.
func TestTerraformRestore(t *testing.T) {
	t.Parallel()
	f := startTofu(t, "")
	f.write("main.tf", `resource "argon_volume" "data" {
		name       = "data"
		size_bytes = "16MiB"
	}
	resource "argon_machine" "vm" {
		name       = "vm"
		volume_ids = [argon_volume.data.id]
		stopped    = true
	}
	resource "argon_backup_target" "nas" {
		name         = "nas"
		url          = %q
		recovery_key = %q
	}`, t.TempDir(), repo.NewKey().Encode())
	f.run("apply -auto-approve")
	f.prints("backup create machine/vm", "")
	f.prints("backup restore machine/vm --replace", "")
	if out := f.run("apply -auto-approve"); !strings.Contains(out, "0 added, 0 changed, 0 destroyed") {
		t.Errorf("the apply after a restore has changed something:\n%s", out)
	}
	f.plans("after a restore")
}

// TestTerraformStore deploys Ceph, and creates a volume there.
func TestTerraformStore(t *testing.T) {
	cephtest.Require(t)
	f := startTofu(t, "")
	f.write("main.tf", `resource "argon_store" "ceph" {
		name  = "ceph"
		disks = ["s1:%s"]
	}
	resource "argon_volume" "data" {
		name       = "data"
		size_bytes = "16MiB"
		storage    = { store = argon_store.ceph.name }
	}`, cephtest.Device(t, osdBytes))
	before := f.inventory(f.S(1))
	f.applies("the creation", "create argon_store.ceph", "create argon_volume.data")
	f.reimport()
	f.run("destroy -auto-approve")
	if after := f.inventory(f.S(1)); !slices.Equal(after, before) {
		t.Errorf("after the destruction: got %q, want %q", after, before)
	}
}

// loseResponses returns the socket of a proxy that aborts the first response to every write.
func (f tofu) loseResponses() string {
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	var seen sync.Map
	proxy := &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) { r.Out.URL.Scheme, r.Out.URL.Host = "http", "argon" },
		Transport: &http.Transport{Protocols: &protocols, DialContext: func(context.Context, string, string) (net.Conn, error) {
			return net.Dial("unix", client.SocketPath(f.S(1).Dir))
		}},
	}
	server := &http.Server{Protocols: &protocols, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		if _, repeated := seen.LoadOrStore(string(body), true); !repeated && requestID.Match(body) && !strings.Contains(r.URL.Path, "List") {
			proxy.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		proxy.ServeHTTP(w, r)
	})}
	listener, err := net.Listen("unix", filepath.Join(f.dir, "s"))
	must(f.T, err)
	go func() { _ = server.Serve(listener) }()
	f.T.Cleanup(func() { _ = server.Close() })
	return listener.Addr().String()
}

var requestID = regexp.MustCompile(`[A-Z2-7]{26}`)

// TestTerraformInterruptions requires that no fault leaves a duplicate or an untracked resource.
func TestTerraformInterruptions(t *testing.T) {
	t.Parallel()
	f := startTofu(t, "")
	before := len(f.inventory(f.S(2)))
	tracks := func(when string, want int) {
		t.Helper()
		f.plans(when)
		if all := f.inventory(f.S(2)); len(all) != before+want || strings.Contains(fmt.Sprint(all), "pending") {
			t.Errorf("%s: want %d new resources without labels, got %q", when, want, all)
		}
	}
	volumes := func(count int) {
		f.write("main.tf", `resource "argon_volume" "v" {
			count      = %d
			name       = "v${count.index}"
			size_bytes = "1MiB"
			replicas   = 2
		}`, count)
	}

	undo := f.edit("provider", `"argon" {}`, fmt.Sprintf(`"argon" { socket = %q }`, f.loseResponses()))
	for _, count := range []int{5, 2} {
		volumes(count)
		f.run("apply -auto-approve")
		tracks("after lost responses", count)
	}
	undo()

	f.env = append(f.env, fmt.Sprintf("ARGON_SERVER=%s,%s", f.S(1).Address, f.S(2).Address))
	f.write("groups.tf", "resource \"argon_group\" \"g\" {\ncount = 200\nname = \"g${count.index}\"\n}")
	_, wait := f.start("apply -auto-approve -parallelism 50")
	f.Eventually("the apply has begun", func() bool { return len(f.inventory(f.S(2))) > before+2 })
	must(t, f.S(1).Kill(t.Context(), devcluster.Daemon))
	if out, err := wait(); err != nil {
		t.Fatalf("after the loss of the contacted server: %v\n%s", err, out)
	}
	f.locally("rm groups.tf")
	f.Alive(f.S(2), f.S(1))
	volumes(50)
	f.run("apply -auto-approve -parallelism 50")
	tracks("after the loss of the contacted server", 50)

	saveSeededImage(t, f.dir+"/app.tar", "1")
	f.prints("image import app app.tar", "")
	for i, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
		name := fmt.Sprint("slow", i) // The app becomes ready only once the test lets it.
		f.write(name+".tf", `resource "argon_app" %[1]q {
			name     = %[1]q
			template = { container = { image_id = "app", health = { command = ["sh", "-c", "test -e /dev/shm/ready"], interval = "1s", start_period = "1h" } } }
		}`, name)
		process, wait := f.start("apply -auto-approve")
		f.Eventually("the app exists", func() bool { _, err := f.View(f.S(2), name); return err == nil })
		must(t, syscall.Kill(-process.Pid, signal))
		_, _ = wait()
		if signal == syscall.SIGINT {
			f.run("untaint argon_app." + name)
		}
		f.Eventually("the app runs", func() bool {
			_, err := f.S(2).Exec(t.Context(), "app", "exec", name, "--", "sh", "-c", ">/dev/shm/ready")
			return err == nil
		})
		f.run("apply -auto-approve")
	}
	f.run("destroy -auto-approve -parallelism 50")
	if left := f.inventory(f.S(2)); len(left) != before+1 {
		t.Errorf("want only the image to remain, got %q", left)
	}
}
