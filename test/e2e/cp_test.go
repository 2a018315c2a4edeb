package e2e_test

import (
	"crypto/sha256"
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"
)

// locally runs a script that must succeed in the working directory.
func (c imageCluster) locally(script string) {
	c.T.Helper()
	cmd := exec.Command("sh", "-exc", script)
	cmd.Dir = c.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		c.T.Errorf("%v:\n%s", err, out)
	}
}

func startWithSeededImage(t *testing.T) imageCluster {
	c := startImageCluster(t)
	saveSeededImage(t, filepath.Join(c.dir, "web.tar"), "first")
	c.prints("image import saved web.tar", "")
	c.locally("mkdir -p data/sub; head -c 3M /dev/urandom >data/sub/db; ln -s $PWD/web.tar data/link; chown -hR 999:7 data")
	return c
}

// TestCopyFiles takes a directory through two volumes and an app.
func TestCopyFiles(t *testing.T) {
	t.Parallel()
	c := startWithSeededImage(t)
	c.refuses("cp data volume/v:/", `volume "v" does not exist`)
	c.prints("volume create v --size 64MiB --replicas 1", "")
	c.prints("volume create w --size 64MiB --replicas 1", "")
	c.prints("cp -a data/. volume/v:/", "3MiB transferred")
	c.prints("cp -a volume/v:/ volume/w:/copy", "")
	c.refuses("cp volume/v:/absent .", "source: no such file")
	c.refuses("cp data volume/v:/../tmp/", "leads out of the volume")
	abandoned := fmt.Sprintf("cp-v-%.4x", sha256.Sum256([]byte("volume/v")))
	c.prints("app run "+abandoned+" --image saved --job -- sh -c true", "")
	c.prints("cp volume/v:/sub new/", "")
	c.prints("app ls -o json", `^\[\]`)

	c.prints("app run web --image saved --volume v:/data", "")
	c.refuses("cp data volume/v:/", "app web is using")
	c.prints("cp -a volume/w:/copy web:/link", "")
	c.inWeb("cmp /data/sub/db /conf/copy/sub/db; stat -c %u:%g /data /conf/copy/link", "^999:7\n999:7\n")
	c.prints("cp web:/conf/copy back", "")
	c.locally(`diff -r --no-dereference data back; [ $(stat -c %u back/sub/db) = 0 ]`)
	c.refuses("cp web:/conf/default back/link", "is a symbolic link")

	c.locally("head -c 70M /dev/urandom >large")
	c.refuses("cp large web:/data/sub/db", "destination: .*no space left")
	c.inWeb("cmp /data/sub/db /conf/copy/sub/db; ls -A /data/sub", "^db\n$")

	c.prints("app stop web", "")
	c.prints("cp back/sub/db volume/v:/second", "")
	c.prints("app start web", "")
	c.inWeb("cmp /data/sub/db /data/second", "")
}

// TestComposeWritableBinds changes the files of a bind-mounted directory and a bind-mounted file on both sides.
func TestComposeWritableBinds(t *testing.T) {
	t.Parallel()
	c := startWithSeededImage(t)
	inService := func(script, want string) {
		t.Helper()
		c.check(true, want, "app", "exec", "shop-web", "--", "sh", "-ec", script)
	}
	c.locally("mkdir -p config/sub; echo one | tee config/a config/sub/b config/gone single")
	c.write("compose.yaml", `{name: shop, x-argon: {volume_size: 64MiB}, services: {web: {image: saved, user: '5',
		volumes: ['./config:/etc/app', './single:/etc/single']}}}`)
	c.prints("apply -f . --dry-run", "VOLUME .* is stored in volume")
	c.prints("apply -f .", "")
	inService("cd /etc/app; sed -i s/one/mine/ a; echo mine >>/etc/single; echo mine >sub/new; cat /proc/1/oom_score_adj", `^[89]\d\d\n`)
	c.prints("apply -f .", "nothing to change")

	c.locally("echo two >config/sub/b; rm config/gone")
	c.prints("apply -f .", "")
	inService("cd /etc/app; echo $(ls; cat a sub/b sub/new /etc/single)", "^a sub mine two mine one mine\n")

	c.prints("delete -f . --volumes --yes", "shop-web-files-1.*replaces a bind mount")
	c.locally("echo two >config/a")
	c.prints("apply -f .", "")
	inService("cd /etc/app; echo $(cat a .argon-copies/a.* /etc/single)", "^two mine one mine\n")
	c.prints("app logs shop-web", "a has changed at its source")
}

// TestComposeKeepsData follows the files in a bind mount and in an image's VOLUME through the life of a project.
func TestComposeKeepsData(t *testing.T) {
	t.Parallel()
	c := startWithSeededImage(t)
	const file = "{name: shop, services: {db: {image: saved, user: '0', environment: [V=%d], volumes: ['./data:/data']}}}"
	inService := func(script, want string) {
		t.Helper()
		c.check(true, want, "app", "exec", "shop-db", "--", "sh", "-ec", script)
	}
	c.write("compose.yaml", file, 1)
	c.prints("apply -f .", "3MiB transferred")
	inService("stat -c %u:%s /data/sub/db; echo newer | tee /data/sub/db >/conf/default", "^999:3145728")
	c.prints("apply -f . --prune", "^warning.*\nwarning.*\nnothing to change")

	c.write("compose.yaml", file, 2)
	c.prints("apply -f .", "")
	inService("cat /data/sub/db /conf/default", "^newer\nnewer\n")

	c.prints("delete -f . --volumes --yes", "replaces a bind mount")
	c.prints("apply -f .", "was not copied")
	inService("cat /data/sub/db /conf/default", "^newer\nshipped\n")

	c.locally("rm -r data/*")
	c.prints("apply -f .", "nothing to change")
	c.write("data/stale.conf", "text")
	c.prints("apply -f .", "nothing to change") // The owner of the directory shows that it holds data.
	c.locally("chown 0 data")
	c.refuses("apply -f .", "would replace newer ones")
	c.write("compose.yaml", "{name: shop, services: {db: {image: saved, deploy: {update_config: {order: start-first}}}}}")
	c.refuses("apply -f .", "cannot use the update order start-first")
}
