package compose

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/resource/conversion"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

func TestMain(m *testing.M) {
	if slices.Contains(os.Args, HelperCommand) {
		os.Exit(RunHelper(context.Background(), os.Stdin, os.Stdout))
	}
	os.Exit(m.Run())
}

var projectFiles = fstest.MapFS{
	".env":           {Data: []byte("TAG=7\nTOKEN=abc")},
	"app.env":        {Data: []byte("A=file\nB=file")},
	"base.yaml":      {Data: []byte("services: {base: {image: base, user: www, volumes: [./state:/state]}}")},
	"conf/run.sh":    {Data: []byte("#!/bin/sh"), Mode: 0o755},
	"src/large":      {Data: make([]byte, 100<<10)},
	"links/passwd":   {Data: []byte("/etc/passwd"), Mode: fs.ModeSymlink},
	"redis/dump.rdb": {Data: []byte("REDIS\x00")},
	"data/.gitkeep":  {},
}

// convert converts a Compose file in a directory named My_Shop that holds projectFiles.
func convert(t *testing.T, text string) (*argonv1.ConvertComposeResponse, error) {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "My_Shop")
	if err := os.CopyFS(dir, projectFiles); err != nil {
		t.Fatal(err)
	}
	return Convert(t.Context(), Options{
		Dir: dir, Files: []*argonv1.ManifestFile{{Name: "compose.yaml", Content: []byte(text)}},
		ExternalShares: []*argonv1.ExternalShare{
			{Meta: &argonv1.Meta{Name: "media"}, Spec: &argonv1.ExternalShareSpec{HostPath: "/srv/media"}},
			{Meta: &argonv1.Meta{Name: "films"}, Spec: &argonv1.ExternalShareSpec{HostPath: "/srv/media/films/"}},
			{Meta: &argonv1.Meta{Name: "project"}, Spec: &argonv1.ExternalShareSpec{HostPath: dir}},
			{Meta: &argonv1.Meta{Name: "nas"}, Spec: &argonv1.ExternalShareSpec{Nfs: "nas:/export"}},
		},
	})
}

// web returns a project whose service "web" has the given keys.
func web(keys string) string {
	return "x-argon: {memory: 64MiB}\nservices:\n  web: {image: app, " + keys + "}\n"
}

func TestConvert(t *testing.T) {
	for _, tt := range []struct {
		name, text string
		// want is a pattern for the documents, in which every run of white space is one space.
		want, warning string
	}{
		{"names", web("") + "  My_DB: {image: 'db:${TAG}'}", `name: my-shop-my-db .*aliases: - my_db .*imageId: db:7`, ""},
		{
			"routes", web("x-argon: {instances: 2, routes: [{host: Shop.example.com/api/, port: 80, allow: [10.0.0.0/8]}]}"),
			`instances: 2 .*kind: route name: shop.example.com_api .*host: shop.example.com pathPrefix: /api app: my-shop-web port: 80 allowedSources: - 10`, "",
		},
		{"unset variable", web("user: $NOBODY"), ``, `"NOBODY" variable is not set`},
		{"environment", web("env_file: app.env, environment: [B=inline, TAG, UNSET]"), `environment: - A=file - B=inline - TAG=7 health`, ""},
		{"extends", web("extends: {file: base.yaml, service: base}"), `user: www`, "./state is replaced"},
		{"include", web("") + "include: [base.yaml]", `name: my-shop-base`, "./state is replaced"},
		{"entrypoint", web("entrypoint: a, command: b 'c d'"), `command: - a arguments: - b - c d`, ""},
		{"empty entrypoint", web("entrypoint: [], command: b"), `command: - b health`, ""},
		{"default memory", "services: {web: {image: app}}", `memoryBytes: 2GiB .*memoryReservationBytes: 256MiB`, "web (2.0 GiB)"},
		{"memory reservation", web("mem_limit: 1g, mem_reservation: 32m"), `memoryBytes: 1GiB .*memoryReservationBytes: 32MiB`, ""},
		{"limits", web("deploy: {resources: {limits: {cpus: 0.1, memory: 1.5G}}}"), `memoryBytes: 1536MiB .*cpuPercent: 10 `, ""},
		{"health check", web("healthcheck: {test: a b, retries: 5}"), `- /bin/sh - -c - a b interval: 30s timeout: 30s retries: 5`, ""},
		{"image's health check", web("healthcheck: {disable: false}"), `imageId: app health: noRestart: true updateOrder`, ""},
		{"job", web("depends_on: {init: {condition: service_completed_successfully}}") + "  init: {image: app, restart: 'on-failure:3'}", `tasks: 1 retries: 3 .*condition: completed`, ""},
		{"routed server without restarts", web("restart: 'no', x-argon: {routes: [{host: a.example.com, port: 80}]}"), `instances: 1`, ""},
		{"server without restarts", web("restart: 'no', ports: ['80:80']"), `instances: 1.*restart: "no"`, ""},
		{"limited restarts", web("restart: 'on-failure:3'"), `restart: on-failure:3`, ""},
		{"ports", web("ports: ['127.0.0.1:53-54:63-64/udp', '80']"), `clusterPort: 54 guestPort: 64 udp: true address: 127.0.0.1 - clusterPort: [23]\d{4} guestPort: 80`, "port 80 is published as"},
		{"kernel modules", web("volumes: ['/lib/modules:/lib/modules']"), ``, "load them on the servers"},
		{"internal network", web("networks: [a, b]") + "networks: {a: {internal: true}, b: {external: true}}", `networkId: b .*networkId: my-shop-a .*name: b external: true`, ""},
		{"links", web("links: ['db:sql']") + "  db: {image: db}", `aliases: - db - sql`, ""},
		{"volume", web("volumes: [db:/d]") + "volumes: {db: {x-argon: {size: 1GiB}}}", `kind: volume name: my-shop-db labels: .* spec: sizeBytes: 1GiB`, ""},
		{"volume of replicas", web("volumes: [db:/d], scale: 2") + "volumes: {db: {}}", `seed: true .*kind: share name: my-shop-db-share`, ""},
		{"host path", web("volumes: ['/srv/media/films/new:/d:ro']"), `path: /d readOnly: true external: films subPath: new`, "through external share films"},
		{"bind volume", web("volumes: [db:/d]") + "volumes: {db: {driver_opts: {type: none, o: bind, device: /srv/media}}}", `path: /d external: media `, "through"},
		{"defined NAS", web("volumes: [db:/d]") + "volumes: {db: {driver_opts: {type: nfs, o: 'addr=NAS,ro', device: ':/export/a'}}}", `readOnly: true external: nas subPath: a`, "through"},
		{"NFS", web("volumes: [db:/d]") + "volumes: {db: {driver_opts: {type: nfs4, o: 'addr=::1,soft,noatime,rw', device: ':/a'}}}", `external: my-shop-db-\w+ .*nfs: .?\[::1\]:/a.? options: - soft - vers=4`, ""},
		{"SMB", web("volumes: [db:/d]") + "volumes: {db: {driver_opts: {type: cifs, o: 'user=me,pass=x,uid=1', device: //nas/a}}}", `smb: //nas/a options: - uid=1 username: me password: x`, ""},
		{"host network", web("network_mode: host"), `hostNetwork: true`, ""},
		{"volumes_from", web("volumes: [/d]") + "  cron: {image: app, volumes_from: ['web:ro']}", `path: /d readOnly: true .*kind: share`, ""},
		{"anonymous volume", web("volumes: [/d], scale: 2"), `my-shop-web-d-\{instance} .*name: my-shop-web-d-2`, ""},
		{"read-only directory", web("volumes: ['./conf:/etc/app:ro']"), `path: /etc/app/run.sh mode: "0555" tmpfs: - path: /etc/app`, ""},
		{"writable directory", web("volumes: ['./conf:/etc/app']"), `mode: "0755" writable: true .*path: /etc/app noCopy: true`, "replaced by the volume"},
		{"writable file", web("volumes: ['./app.env:/a']"), `path: /a mode: "0644" writable: true .*-files-\{instance} path: /a subPath: app-env`, "is copied to"},
		{"file in a share", web("volumes: ['./app.env:/d/a', 'db:/d'], scale: 2") + "volumes: {db: {}}", `path: /d/a shares`, "writes to it will fail"},
		{"data directory", web("volumes: ['./data:/data']"), `imageId: app health: noRestart: true volumes: - name: my-shop-data-\w+ path: /data replace`, "replaced by the volume"},
		{"built image", web("") + "  api: {build: src}", `imageId: my_shop-api:latest`, "does not build"},
		{"source code", web("build: src, volumes: ['./src:/src']"), `imageId: app health: noRestart: true updateOrder`, "./src is not mounted"},
		{"secret", web("secrets: [{source: s, target: t, uid: '5', mode: 0440}]") + "secrets: {s: {environment: TOKEN}}", `path: /run/secrets/t uid: 5 mode: "0440" .*YWJj`, ""},
		{"file outside the project", web("secrets: [s]") + "secrets: {s: {file: links/passwd}}", ``, "/etc/passwd is copied"},
		{"config", web("configs: [c]") + "configs: {c: {content: abc}}", `path: /c .*YWJj`, ""},
		{"extension", web("x-argon: {template: {priority: high}}"), `imageId: app health: noRestart: true priority: high`, ""},
		{"unsupported key", web("deploy: {update_config: {delay: 1s}}"), ``, "services.web.deploy.update_config.delay: ignored"},
		{"disabled service", web("privileged: false") + "  debug: {image: app, profiles: [debug], runtime: other}", ``, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			res, err := convert(t, tt.text)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := apply.Parse([]*argonv1.ManifestFile{res.GetManifest()}, false); err != nil {
				t.Error(err)
			}
			if got := strings.Join(strings.Fields(string(res.GetManifest().GetContent())), " "); !regexp.MustCompile(tt.want).MatchString(got) {
				t.Errorf("got %s\nwant a match of %s", got, tt.want)
			}
			if got := strings.Join(res.GetWarnings(), "\n"); !strings.Contains(got, tt.warning) || tt.warning == "" && got != "" {
				t.Errorf("got warnings %q, want %q", got, tt.warning)
			}
			if again, _ := convert(t, tt.text); !proto.Equal(res, again) {
				t.Errorf("a conversion in another directory differs:\n%v\n%v", res, again)
			}
		})
	}
}

func TestDockerDefaults(t *testing.T) {
	const missing, always = argonv1.PullPolicy_PULL_POLICY_MISSING, argonv1.PullPolicy_PULL_POLICY_ALWAYS
	for _, tt := range []struct {
		keys                   string
		startsFirst, noRestart bool
		pull                   argonv1.PullPolicy
	}{
		{"", false, true, missing},
		{"healthcheck: {test: a}, pull_policy: always", false, true, always},
		{"deploy: {update_config: {order: start-first}}", true, true, missing},
		{"x-argon: {template: {container: {health: {noRestart: false, port: 80}}}}", false, false, missing},
		{"restart: 'no'", false, false, missing},
	} {
		res, err := convert(t, web(tt.keys))
		if err != nil {
			t.Fatal(err)
		}
		documents, err := apply.Parse([]*argonv1.ManifestFile{res.GetManifest()}, false)
		if err != nil {
			t.Fatal(err)
		}
		app := documents[len(documents)-1] // It follows its network.
		spec, pull := app.Request.(*argonv1.App).GetSpec(), res.GetManifest().GetPullPolicies()["my-shop-web"]
		noRestart := spec.GetTemplate().GetContainer().GetHealth().GetNoRestart()
		if appplan.StartsFirst(spec) != tt.startsFirst || noRestart != tt.noRestart || pull != tt.pull {
			t.Errorf("%+v: got spec %v and pull policy %v", tt, spec, pull)
		}
	}
}

func TestConvertErrors(t *testing.T) {
	for text, want := range map[string]string{
		web("x-argon: {routes: [{host: a.example.com}]}"):                                        "needs a host and the container",
		web("x-argon: {routes: [{path: /}]}"):                                                    `unknown field "path"`,
		web("volumes: [./redis:/data]"):                                                          "appears to hold data",
		web("network_mode: 'container:other'"):                                                   "container:other is not supported",
		web("volumes: ['/run/dbus:/run/dbus:ro']"):                                               "as an external share",
		web("volumes: [db:/d]") + "volumes: {db: {driver_opts: {o: bind, device: /srv/media2}}}": "as an external share",
		web("volumes: [db:/d]") + "volumes: {db: {driver_opts: {type: tmpfs}}}":                  `type "tmpfs" is not supported`,
		web("volumes: ['/var/run/docker.sock:/s']"):                                              "use the web console",
		web("volumes: ['/proc:/host']"):                                                          "belongs to the host",
		web("volumes: ['./typo.conf:/etc/app.conf']"):                                            "./typo.conf does not exist",
		web("volumes: ['./src:/data']"):                                                          "exceeds the limits",
		web("build: ., volumes: ['./src:/data']"):                                                "exceeds the limits",
		web("volumes: ['./links:/etc/app:ro']"):                                                  "symlink",
		web("ports: ['1:1/sctp']"):                                                               "protocol sctp",
		web("restart: sometimes"):                                                                "invalid policy",
		web("scale: 4294967297"):                                                                 "out of range",
		web("runtime: other"):                                                                    "services.web.runtime: not supported",
		web("x-argon: {typo: 1}"):                                                                "typo: unknown field",
		web("typo: 1"):                                                                           "typo",
		web("profiles: [debug]"):                                                                 "no service is enabled",
		web("") + "  WEB: {image: app}":                                                          "has the same name",
		web("secrets: [s]") + "secrets: {s: {environment: UNSET}}":                               "UNSET is not set",
		web("volumes: [db:/d]") + "volumes: {db: {driver_opts: {type: nfs}}}":                    "driver_opts",
	} {
		if _, err := convert(t, text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\ngot error %v, want %q", text, err, want)
		}
	}
}

// Configs have no owners and no empty directories, so a directory that has them is copied instead.
func TestDirectoriesThatHoldData(t *testing.T) {
	for script, isData := range map[string]bool{
		"true": false, "echo a >a": false, "mkdir d; echo a >d/a": false,
		"mkdir d": true, "echo a >a; mkdir -p d/e": true, "chown 1234 .": true, "echo a >a; chown 1234 a": true,
	} {
		if strings.Contains(script, "chown") && os.Geteuid() != 0 {
			continue
		}
		dir, seeded := filepath.Join(t.TempDir(), "shop"), false
		if out, err := exec.Command("sh", "-ec", "mkdir -p $0/data; cd $0/data; "+script, dir).CombinedOutput(); err != nil {
			t.Fatal(err, string(out))
		}
		files := []*argonv1.ManifestFile{{Name: "compose.yaml", Content: []byte(web("volumes: [./data:/data]"))}}
		_, err := Convert(t.Context(), Options{Dir: dir, Files: files, Seed: func(Seed) { seeded = true }})
		if err != nil || seeded != isData {
			t.Errorf("%s: copied as data: %v, error: %v", script, seeded, err)
		}
	}
}

// TestTranslatedKeysHaveAnEffect keeps translatedKeys from silencing a key that the converter ignores.
func TestTranslatedKeysHaveAnEffect(t *testing.T) {
	samples := map[string]string{
		"build": "src", "container_name": "www", "cap_add": "[SYS_PTRACE]", "cpu_period": "1000, cpu_quota: 500", "cpu_quota": "500", "cpu_shares": "2", "cpus": "2",
		"env_file": "app.env", "environment": "{A: b}", "extends": "{file: base.yaml, service: base}", "extra_hosts": "['a:192.0.2.1']",
		"init": "true", "label_file": "app.env", "labels": "{a: b}", "mem_limit": "1g", "mem_reservation": "1g", "network_mode": "none",
		"pids_limit": "99", "pull_policy": "never", "read_only": "true", "restart": "'no'", "scale": "2", "shm_size": "1g", "stdin_open": "true",
		"stop_grace_period": "1m", "sysctls": "{a: b}", "tty": "true", "ulimits": "{nofile: 5}",
	}
	const others = "  a: {image: app, volumes: [/d]}\nsecrets: {a: {file: .env}}\nconfigs: {a: {file: .env}}"
	base, _ := convert(t, web("")+others)
	for key := range strings.FieldsSeq(translatedKeys["services.*"]) {
		if key == "image" || key == "expose" { // The base has an image, and expose is only documentation.
			continue
		}
		res, err := convert(t, web(key+": "+cmp.Or(samples[key], "[a]"))+others)
		if err != nil {
			res, err = convert(t, web(key+": a")+others)
		}
		if err != nil || proto.Equal(res, base) {
			t.Errorf("key %s has no effect (error: %v)", key, err)
		}
	}
}

func TestDocumentsPreserveValues(t *testing.T) {
	text := rapid.Map(rapid.SliceOf(rapid.SampledFrom([]string{"\n", "\r", "\t", " ", "---", "#", ":", "a", "0", "o", "7", "_", "<<", "~", "'", "\u2028"})),
		func(parts []string) string { return strings.Join(parts, "") })
	rapid.Check(t, func(t *rapid.T) {
		container := &argonv1.Container{Arguments: rapid.SliceOf(text).Draw(t, "arguments")}
		for _, want := range []proto.Message{
			secrets.New(&argonv1.Meta{Name: "a"}, rapid.SliceOf(rapid.Byte()).Draw(t, "value")),
			&argonv1.App{Meta: &argonv1.Meta{Name: "a"}, Spec: &argonv1.AppSpec{Template: &argonv1.MachineSpec{Container: container}}},
		} {
			document, _ := apply.Encode(want.(schema.Object), apply.Directives{})
			got, err := apply.Read("test", document)
			if err != nil || len(got) != 1 || !proto.Equal(got[0].Request, want) {
				t.Fatalf("%s\nis not read back as %v (error: %v)", document, want, err)
			}
		}
	})
}

func TestUploadsAreConfined(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	bomb := "V=0123456789\n" + strings.Repeat("V=$V$V$V$V$V$V$V$V\n", 20)
	for _, tt := range []struct{ name, text, file, content, wantErr string }{
		{"uploaded file", web("env_file: a/b"), "a/b", "A=1", ""},
		{"server's file", web("env_file: /etc/os-release"), "a", "", "not found"},
		{"relative path", web("secrets: [s]") + "secrets: {s: {file: ../../../../etc/passwd}}", "a", "", "no such file"},
		{"server's variable", web("user: '${PATH?}'"), "a", "", "PATH"},
		{"file name", web(""), "../a", "", "invalid file name"},
		{"expansion", web(""), ".env", bomb, "of memory"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			uploads := Uploads{conversion.NewRunner()}
			_, err := uploads.ConvertCompose(t.Context(), &argonv1.ConvertComposeRequest{Directory: "shop", Files: []*argonv1.ManifestFile{
				{Name: "compose.yaml", Content: []byte(tt.text)}, {Name: tt.file, Content: []byte(tt.content)},
			}})
			if (err == nil) != (tt.wantErr == "") || !strings.Contains(fmt.Sprint(err), tt.wantErr) {
				t.Errorf("got error %v, want %q", err, tt.wantErr)
			}
		})
	}
}

func FuzzConvert(f *testing.F) {
	f.Add(web("volumes: ['./conf:/c', /d], ports: ['1-2:3'], tmpfs: '/t:size=1m', healthcheck: {test: [CMD]}, ulimits: {a: 1}"))
	f.Fuzz(func(t *testing.T, text string) {
		if res, err := convert(t, text); err == nil && len(res.GetManifest().GetContent()) == 0 {
			t.Error("the conversion returned neither documents nor an error")
		}
	})
}
