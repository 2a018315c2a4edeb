package seed

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/diskfs/go-diskfs/backend/file"
	"github.com/diskfs/go-diskfs/filesystem/iso9660"
	"sigs.k8s.io/yaml"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJL7S4ZQ7ZC0nT3tX1HnJ8s2r6QX1xM9vYx0m1iU9q3k alice@home"

// folded is the test's SSH key with the line break that YAML inserts in long lines.
var folded = strings.Replace(key, " alice", "\n  alice", 1)

func TestCheck(t *testing.T) {
	for name, c := range map[string]struct {
		boot *argonv1.CloudInit
		says string // expected error substring; "" if valid
	}{
		"nothing":                        {nil, ""},
		"all":                            {&argonv1.CloudInit{User: "alice", SshKeys: []string{key, `from="10.*" ` + key}, PasswordHash: "$6$salt$abc/DEF.", UserData: []byte("#cloud-config\na: 1\n"), NetworkConfig: []byte("version: 2\n")}, ""},
		"a script":                       {&argonv1.CloudInit{UserData: []byte("#!/bin/sh\n\tx: [\n")}, ""},
		"upper-case user":                {&argonv1.CloudInit{User: "Alice"}, "a-z"},
		"user that looks like an option": {&argonv1.CloudInit{User: "-o"}, "a-z"},
		"plaintext password":             {&argonv1.CloudInit{PasswordHash: "secret"}, "openssl passwd"},
		"hash with trailing data":        {&argonv1.CloudInit{PasswordHash: "$6$x$y:\nz"}, "openssl passwd"},
		"a private key":                  {&argonv1.CloudInit{SshKeys: []string{"-----BEGIN OPENSSH PRIVATE KEY-----"}}, "private"},
		"malformed key":                  {&argonv1.CloudInit{SshKeys: []string{"ssh-rsa hello"}}, "invalid public SSH key"},
		"mismatched key type":            {&argonv1.CloudInit{SshKeys: []string{strings.Replace(key, "ssh-ed25519", "ssh-rsa", 1)}}, "invalid public SSH key"},
		"an empty key":                   {&argonv1.CloudInit{SshKeys: []string{""}}, "invalid public SSH key"},
		"two keys in one":                {&argonv1.CloudInit{SshKeys: []string{key + "\n" + key}}, "more than one line"},
		"many keys":                      {&argonv1.CloudInit{SshKeys: make([]string, 101)}, "at most 100"},
		"broken configuration":           {&argonv1.CloudInit{UserData: []byte("#cloud-config\na: [\n")}, "parse user data"},
		"broken network":                 {&argonv1.CloudInit{NetworkConfig: []byte("a: [\n")}, "parse network configuration"},
		"aliases": {&argonv1.CloudInit{
			UserData: []byte("#cloud-config\na: &a " + strings.Repeat("x", 9000) + "\nb:" + strings.Repeat("\n- *a", 99)),
		}, "aliases expand"},
		"a list":               {&argonv1.CloudInit{NetworkConfig: []byte("- a\n")}, "parse network configuration"},
		"at the size limit":    {&argonv1.CloudInit{UserData: bytes.Repeat([]byte("x"), MaxBytes)}, ""},
		"above the size limit": {&argonv1.CloudInit{UserData: bytes.Repeat([]byte("x"), MaxBytes), User: "a"}, "at most 65536"},
	} {
		t.Run(name, func(t *testing.T) {
			err := Check(c.boot)
			if c.says == "" && err != nil || c.says != "" && (!errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), c.says)) {
				t.Errorf("got %v, want %q", err, c.says)
			}
			if err != nil && strings.ContainsAny(err.Error(), "\n") {
				t.Errorf("more than one line: %q", err)
			}
		})
	}
}

func machine(boot *argonv1.CloudInit) *catalogv1.Machine {
	return &catalogv1.Machine{Meta: &argonv1.Meta{Id: "01M", Name: "web"}, Spec: &argonv1.MachineSpec{CloudInit: boot}}
}

func TestFiles(t *testing.T) {
	own := []byte("#!/bin/sh\n")
	for name, c := range map[string]struct {
		boot *argonv1.CloudInit
		want map[string]string
	}{
		"only a name": {&argonv1.CloudInit{Revision: 1}, map[string]string{
			"meta-data": "instance-id: 01M-1\nlocal-hostname: web\n", "user-data": "#cloud-config\n{}\n",
		}},
		"a user": {&argonv1.CloudInit{Revision: 3, User: "alice", SshKeys: []string{key}, PasswordHash: "$6$a$b"}, map[string]string{
			"meta-data": "instance-id: 01M-3\nlocal-hostname: web\n",
			"user-data": "#cloud-config\nssh_authorized_keys:\n- " + folded + "\nuser:\n  hashed_passwd: $6$a$b\n  lock_passwd: false\n  name: alice\n",
		}},
		"root": {&argonv1.CloudInit{User: "root"}, map[string]string{
			"meta-data": "instance-id: 01M-0\nlocal-hostname: web\n", "user-data": "#cloud-config\ndisable_root: false\nuser:\n  name: root\n",
		}},
		"custom user data": {&argonv1.CloudInit{SshKeys: []string{key}, UserData: own, NetworkConfig: []byte("version: 2\n")}, map[string]string{
			"meta-data": "instance-id: 01M-0\nlocal-hostname: web\n", "user-data": string(own), "network-config": "version: 2\n",
			"vendor-data": "#cloud-config\nssh_authorized_keys:\n- " + folded + "\n",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			files, err := Files(machine(c.boot))
			if err != nil || len(files) != len(c.want) {
				t.Fatalf("got %d files, %v", len(files), err)
			}
			for _, f := range files {
				if string(f.Data) != c.want[f.Name] {
					t.Errorf("%s is %q, want %q", f.Name, f.Data, c.want[f.Name])
				}
			}
		})
	}
}

// User input cannot inject YAML structure.
func TestNoYAMLInjection(t *testing.T) {
	evil := key + "' \"\\ : {[#&*!|> runcmd: [reboot]"
	files, err := Files(machine(&argonv1.CloudInit{SshKeys: []string{evil}}))
	if err != nil {
		t.Fatal(err)
	}
	var config map[string]any
	if err := yaml.Unmarshal(files[1].Data, &config); err != nil || len(config) != 1 {
		t.Fatalf("got %v, %v", config, err)
	}
	if got := config["ssh_authorized_keys"].([]any); len(got) != 1 || got[0] != evil {
		t.Errorf("got %v", got)
	}
}

func TestDisk(t *testing.T) {
	files, err := Files(machine(&argonv1.CloudInit{Revision: 1, UserData: bytes.Repeat([]byte("u"), MaxBytes), NetworkConfig: []byte("version: 2\n")}))
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	one, two := filepath.Join(dir, "one"), filepath.Join(dir, "two")
	if err := Write(one, files); err != nil {
		t.Fatal(err)
	}
	st, err := os.Stat(one)
	if err != nil || st.Mode().Perm() != 0o600 || st.Size() > MaxBytes+(512<<10) || st.Size()%sector != 0 {
		t.Errorf("got %v, %d bytes, %v", st.Mode(), st.Size(), err)
	}
	// Rebuilding at a later time produces the same bytes.
	if err := Write(two, files); err != nil {
		t.Fatal(err)
	}
	if err := Write(two, files); err != nil { // overwrite the existing file
		t.Fatal(err)
	}
	a, errA := os.ReadFile(one)
	b, errB := os.ReadFile(two)
	if errA != nil || errB != nil || !bytes.Equal(a, b) {
		t.Error("output is not reproducible")
	}
	if entries, _ := os.ReadDir(dir); len(entries) != 2 {
		t.Errorf("files left behind: %v", entries)
	}

	f, err := os.Open(one)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	disk, err := iso9660.Read(file.New(f, true), 0, 0, sector)
	if err != nil || strings.TrimRight(disk.Label(), " \x00") != label {
		t.Fatalf("the label is %q, %v", disk.Label(), err)
	}
	for _, want := range files {
		got, err := disk.OpenFile(want.Name, os.O_RDONLY)
		if err != nil {
			t.Error(err)
			continue
		}
		if data, err := io.ReadAll(got); err != nil || !bytes.Equal(data, want.Data) {
			t.Errorf("%s has %d bytes, %v", want.Name, len(data), err)
		}
	}
}
