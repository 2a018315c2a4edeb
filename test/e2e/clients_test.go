package e2e_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestOpenAPIClient uses the API through a client that a third-party tool generates.
func TestOpenAPIClient(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 1})
	module := filepath.Join(harness.Root(t), "test/openapi")
	run(t, "go", "generate", "-C", module, "./api")
	cmd := exec.Command("go", "run", "-C", module, ".", client.SocketPath(c.S(1).Dir))
	cmd.Stderr = t.Output()
	if out, err := cmd.Output(); err != nil || string(out) != "notes 2097152 false\nnot_found\ns1\n" {
		t.Errorf("got %q, %v", out, err)
	}
}

// TestAnsibleInventory lets Ansible reach a system container over SSH, through the dynamic inventory.
func TestAnsibleInventory(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("ansible"); err != nil {
		t.Skip("requires Ansible (package ansible-core)")
	}
	archive := harness.SystemContainerImage(t)
	c := startImageCluster(t)
	c.prints("machine create web --container --memory 256MiB --disk 1GiB --publish 2222:22 --label role=web-server --image "+archive, "")
	c.prints("project create shop", "")
	c.prints("--project shop volume create disk --size 1MiB", "")
	c.prints("--project shop machine create web --volume disk --stopped --label role=db --label note={{7*7}}", "")
	c.locally("ssh-keygen -q -N '' -f key; mkdir .ssh; cp key.pub .ssh/authorized_keys")
	c.prints("cp .ssh machine/web:/root/", "")
	c.prints("client create ansible certs", "")
	c.write("inventory", "#!/bin/sh\nexec %s --certs %s/certs machine inventory -A\n", harness.Binary(t), c.dir)
	must(t, os.Chmod(filepath.Join(c.dir, "inventory"), 0o700))
	ansible := func(want string, args ...string) bool {
		cmd := exec.Command("ansible", append([]string{"-i", "inventory", "--one-line"}, args...)...)
		cmd.Dir, cmd.Env = c.dir, append(cmd.Environ(), "LC_ALL=C.UTF-8", "ANSIBLE_HOME="+c.dir, "ANSIBLE_SSH_ARGS=-o UserKnownHostsFile=hosts",
			"ANSIBLE_HOST_KEY_CHECKING=false")
		var out []byte
		_ = c.AtClients(func() (err error) {
			out, err = cmd.CombinedOutput()
			return err
		})
		t.Logf("ansible %v: %s", args, out)
		return regexp.MustCompile(want).Match(out)
	}
	if !ansible(`^web\.shop .*"\{\{7\*7\}\}"[^\n]*\n$`, "project_shop:&label_role_db:&state_stopped", "-m", "debug", "-a", "msg={{argon_labels.note}}") {
		t.Error("the machine of the other project is missing, or its label was evaluated")
	}
	c.Eventually("Ansible runs a command", func() bool {
		return ansible(`(?m)^web \| CHANGED.*\(stdout\) web`, "label_role_web_server", "-u", "root", "--private-key", "key", "-m", "raw", "-a", "hostname")
	})
}
