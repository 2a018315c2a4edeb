package rpc

import (
	"bytes"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// diagnose collects the files that a server returns.
func (w *fixture) diagnose(req *argonv1.DiagnoseRequest) (files map[string][]byte, problems []string, err error) {
	w.t.Helper()
	stream, err := w.servers.Diagnose(w.t.Context(), req)
	w.must(err)
	defer stream.Close()
	files = map[string][]byte{}
	for stream.Receive() {
		m := stream.Msg()
		files[m.GetFile()] = append(files[m.GetFile()], m.GetData()...)
		if m.GetProblem() != "" {
			problems = append(problems, m.GetFile()+": "+m.GetProblem())
		}
	}
	return files, problems, stream.Err()
}

// plantSecrets puts secrets everywhere they can occur: in a machine's cloud-init data, an image's
// source, an event and the log.
func (w *fixture) plantSecrets() {
	w.t.Helper()
	w.must(w.store.Machines.Create(w.t.Context(), &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M", Name: "web"}, Spec: &argonv1.MachineSpec{CloudInit: &argonv1.CloudInit{
		User: "alice", SshKeys: []string{"ssh-ed25519 S3CRET"}, PasswordHash: "$6$S3CRET", UserData: []byte("S3CRET"), NetworkConfig: []byte("S3CRET"),
	}, BootUrl: "http://u:S3/CRET@x/boot?key=S3CRET", Container: &argonv1.Container{
		Environment: []string{"DB_PASSWORD=S3CRET"}, Command: []string{"redis", "S3CRET"}, Arguments: []string{"--password=S3CRET"},
		Health: &argonv1.HealthCheck{HttpPath: "/ok?key=S3CRET", Command: []string{"check S3CRET"}},
	}}}))
	w.must(w.store.Checkpoints.Create(w.t.Context(), &catalogv1.Checkpoint{
		Meta: &argonv1.Meta{Id: "C", Name: "c"}, Machine: &catalogv1.Machine{Spec: &argonv1.MachineSpec{CloudInit: &argonv1.CloudInit{PasswordHash: "S3CRET"}}},
	}))
	w.must(w.store.Images.Create(w.t.Context(), &catalogv1.Image{Meta: &argonv1.Meta{Id: "I", Name: "debian"}, Source: "https://u:S3CRET@x/y"}))
	w.must(w.store.Events.Append(w.t.Context(), &argonv1.Event{Kind: "image", Message: "https://u:S3CRET@x/y?key=S3CRET is not there"}))
	w.must(w.view.Sync(w.t.Context()))
	w.local.writeLog(w.t, "level=WARN err=\"fetch https://u:S3CRET@x/y?sig=S3CRET: refused\"", strings.Repeat("long ", 100_000))
}

func TestDiagnose(t *testing.T) {
	w := newFixture(t)
	w.plantSecrets()
	files, problems, err := w.diagnose(&argonv1.DiagnoseRequest{Records: true})
	if err != nil || len(problems) > 0 {
		t.Fatal(problems, err)
	}
	for file, want := range map[string]string{
		"about.json": `"version": "test"`, "argon.log": "fetch https://x/y refused", "metrics.txt": "argon_guests 1",
		"goroutines.txt": "TestDiagnose", "heap.pprof": "\x1f\x8b", // gzip magic number
		"records/machines.json": "alice", "records/images.json": "debian", "records/servers.json": "127.0.0.1",
		"records/checkpoints.json": `"c"`, "records/cluster.json": "test", "records/events.json": "https://x/y is not there", "records/volumes.json": "",
	} {
		if !bytes.Contains(files[file], []byte(want)) {
			t.Errorf("%s lacks %q: %.300s", file, want, files[file])
		}
		if bytes.Contains(files[file], []byte("CRET")) {
			t.Errorf("%s contains a secret: %.300s", file, files[file])
		}
	}
	if !bytes.Contains(files["records/machines.json"], []byte("DB_PASSWORD=REDACTED")) {
		t.Errorf("the names of variables are missing: %s", files["records/machines.json"])
	}
	if len(files["argon.log"]) < 400_000 {
		t.Errorf("the log has %d bytes", len(files["argon.log"]))
	}
	// Diagnose must work without a functioning cluster.
	w.local.env = nil
	if files, _, err = w.diagnose(&argonv1.DiagnoseRequest{Records: true}); err != nil || len(files["argon.log"]) == 0 || len(files["records/servers.json"]) > 0 {
		t.Errorf("without a cluster: %v, %v", slices.Sorted(maps.Keys(files)), err)
	}
}

// The call is forwarded to another server, and fails if that server is unreachable.
func TestDiagnoseOtherServer(t *testing.T) {
	w := newFixture(t)
	there := *w.env
	there.ServerID = "B"
	b := &fixture{t: t, local: &fakeLocal{env: &there}}
	b.serve(ForSocket(New(b.local, w.env.Log).Handler()))
	b.local.writeLog(t, "of b")
	w.setPeers(onePeer{"B", b.listener})
	if files, _, err := w.diagnose(&argonv1.DiagnoseRequest{Server: "b"}); err != nil || string(files["argon.log"]) != "of b\n" {
		t.Errorf("%q, %v", files["argon.log"], err)
	}
	w.setPeers(noPeer{})
	_, _, err := w.diagnose(&argonv1.DiagnoseRequest{Server: "b"})
	wantError(t, err, connect.CodeUnavailable, "connection refused")
}

// Every field whose name suggests a secret is either marked debug_redact or listed here with the
// reason why it is public.
func TestSecretsAreMarked(t *testing.T) {
	public := map[string]string{
		"ca_certificate_pem": "published by every server", "other_ca_certificate_pem": "published by every server", "former_ca_certificates_pem": "published by every server", "succession_certificates_pem": "published by every server",
		"certificate_serial": "identifies a certificate",
		"public_key":         "published by every server",
		"secret_key_id":      "identifies a key", "key_id": "identifies a key",
		"next_secret_key_id": "identifies a key", "former_secret_key_id": "identifies a key", "forgotten_secret_key_ids": "identify keys",
		"certificate_names": "public", "certificate_issuer": "public", "certificate_problem": "an error message", "credential": "identifies a credential",
	}
	secret := regexp.MustCompile(`secret|passw|token|hash|key|user_data|private|credential|certificate|network_config`)
	var records []protoreflect.MessageDescriptor
	for _, file := range []protoreflect.FileDescriptor{
		argonv1.File_argon_v1_checkpoint_proto, argonv1.File_argon_v1_cluster_proto, argonv1.File_argon_v1_event_proto,
		argonv1.File_argon_v1_image_proto, argonv1.File_argon_v1_machine_proto, argonv1.File_argon_v1_server_proto, argonv1.File_argon_v1_volume_proto,
		argonv1.File_argon_v1_network_proto, argonv1.File_argon_v1_floating_ip_proto, argonv1.File_argon_v1_firewall_proto,
		argonv1.File_argon_v1_app_proto, argonv1.File_argon_v1_secret_proto, argonv1.File_argon_v1_access_proto,
	} {
		for i := range file.Messages().Len() {
			records = append(records, file.Messages().Get(i))
		}
	}
	found := 0
	for _, message := range records {
		fields := message.Fields()
		for k := range fields.Len() {
			f := fields.Get(k)
			if f.Kind() != protoreflect.StringKind && f.Kind() != protoreflect.BytesKind || !secret.MatchString(string(f.Name())) {
				continue
			}
			found++
			if options, _ := f.Options().(*descriptorpb.FieldOptions); !options.GetDebugRedact() && public[string(f.Name())] == "" {
				t.Errorf("%s is not marked debug_redact", f.FullName())
			}
		}
	}
	if found < 8 {
		t.Errorf("only %d fields have names that suggest secrets", found)
	}
}
