# make demo   show a machine failing over after its server is killed
# make test   run unit tests, the simulation and the main end-to-end tests
# make lint   check formatting, and run the linters
# make help   list all targets

SHELL   := /bin/bash
.SHELLFLAGS := -o pipefail -c
ifeq ($(filter help clean needs-%,$(or $(MAKECMDGOALS),help)),)
export PATH := $(or $(shell scripts/go.sh),$(error no Go))$(if $(PATH),:)$(PATH)
endif
RELEASE := 0.1.0
# Every commit has its own version, because servers compare versions during an upgrade. Debian sorts it after the release.
VERSION := $(RELEASE)$(shell TZ=UTC0 git log -1 --format=+git%cd --date=format-local:%Y%m%d%H%M 2>/dev/null \
	| tr -d '\n' && git describe --always --exclude '*' --dirty=.dirty 2>/dev/null | sed 's/^/./')
ARCHITECTURES := amd64 arm64
LDFLAGS := -s -w -X main.version=$(VERSION)
# Use the same flags in every step so that all steps share the build cache. The linker would discard
# the debug information.
export GOFLAGS := -trimpath -gcflags=all=-dwarf=false $(GOFLAGS)
GO      := CGO_ENABLED=0 go
LINT    := $(GO) tool -modfile=tools/lint/go.mod golangci-lint
BUF     := $(GO) tool -modfile=tools/buf/go.mod buf
GUEST   := build/tiny.img
PROGRAM := build/program
DEMO_GUEST := build/nfs.img
SEAWEEDFS := build/seaweedfs/bin/weed
OPENTOFU  := build/opentofu/bin/tofu
WEB_MODULES := web/node_modules/.package-lock.json
WEB_API     := web/src/gen

# Dependencies missing from a fresh Debian install, as PROOF=PACKAGE for scripts/need.sh.
RUN_NEEDS   := qemu-system-x86_64=qemu-system-x86 qemu-img=qemu-utils ip=iproute2
GUEST_NEEDS := cpio=cpio mkfs.ext4=e2fsprogs sfdisk=fdisk grub-mkimage=grub-common \
	/usr/lib/grub/i386-pc/boot.img=grub-pc-bin xz=xz-utils
TEST_NEEDS  := cryptsetup=cryptsetup-bin nbdcopy=libnbd-bin nbdsh=python3-libnbd fio=fio losetup=mount bzip2=bzip2 curl=curl nft=nftables iptables-legacy=iptables \
	/usr/share/OVMF/OVMF_CODE_4M.fd=ovmf swtpm=swtpm /usr/lib/memtest86+/memtest86+x64.iso=memtest86+ \
	virsh=libvirt-clients mkfs.xfs=xfsprogs mkfs.btrfs=btrfs-progs runc=runc catatonit=catatonit busybox=busybox-static \
	mkfs.vfat=dosfstools mcopy=mtools mkntfs=ntfs-3g vgcreate=lvm2 /lib/systemd/systemd-networkd=systemd sshd=openssh-server \
	udevadm=udev
# Dependencies of the race detector and of the guest images for the larger test tiers.
CI_NEEDS    := gcc=gcc /usr/include/stdlib.h=libc6-dev mmdebstrap=mmdebstrap fakeroot=fakeroot ssh=openssh-client \
	/usr/lib/grub/x86_64-efi/fat.mod=grub-efi-amd64-bin xorriso=xorriso \
	tpm2=tpm2-tools efibootmgr=efibootmgr chromium=chromium ganesha.nfsd=nfs-ganesha-vfs
CEPH_NEEDS  := ceph-mon=ceph-mon ceph-mgr=ceph-mgr ceph-osd=ceph-osd ceph-mds=ceph-mds ceph=ceph-common rbd=ceph-common \
	ceph-fuse=ceph-fuse /usr/lib/x86_64-linux-gnu/ganesha/libfsalceph.so=nfs-ganesha-ceph /usr/share/doc/busybox-static=busybox-static \
	/usr/lib/x86_64-linux-gnu/qemu/block-rbd.so=qemu-block-extra
EMULATOR_NEEDS := qemu-system-aarch64=qemu-system-arm qemu-system-ppc64=qemu-system-ppc qemu-system-sparc64=qemu-system-sparc \
	qemu-system-hppa=qemu-system-misc qemu-system-s390x=qemu-system-s390x qemu-system-riscv64=qemu-system-riscv64 \
	/usr/share/AAVMF/AAVMF_CODE.fd=qemu-efi-aarch64 /usr/lib/u-boot/qemu-riscv64_smode/uboot.elf=u-boot-qemu

# The compiler and the linters use less CPU time with a larger heap. Tests keep Go's defaults.
build within build-race lint proto-check generate: export GOGC := 400
build within build-race lint proto-check generate: export GOMEMLIMIT := 3GiB

.PHONY: help
help: ## List the targets
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | sort | expand -t 16

.PHONY: build
build: within ## Build bin/argon
	$(GO) build -tags within -ldflags '$(LDFLAGS)' -o bin/argon ./cmd/argon

.PHONY: within
within: ## Build the helper binaries embedded in argon
	$(GO) build -ldflags '-s -w' -o internal/app/container/helpers/ ./cmd/shim ./cmd/setup
	$(GO) build -ldflags '-s -w' -o internal/image/bootdisk/program ./cmd/guestinit
	$(GO) build -ldflags '-s -w' -o internal/cli/burnin/program ./cmd/probe

$(WEB_MODULES): web/package-lock.json
	@command -v npm >/dev/null || { echo "web: install Node.js 20.19 or later, with npm" >&2; exit 1; }
	cd web && npm ci

# Both the console and its browser tests import this code.
$(WEB_API): $(WEB_MODULES) web/buf.gen.yaml $(wildcard api/argon/*/*.proto api/argon/*/*/*.proto)
	$(BUF) generate --template web/buf.gen.yaml

.PHONY: web-deps
web-deps: $(WEB_API)

.PHONY: web
web: web-deps ## Rebuild the committed bundle of the web console (needs Node.js)
	cd web && npm run build

.PHONY: web-check
web-check: web-deps ## Check the web console's types and formatting, and that its bundle is current
	cd web && npm run check
	@out=$$(mktemp -d) && trap 'rm -rf "$$out"' EXIT && (cd web && npm run build -- --logLevel warn --outDir "$$out") && \
		diff -rq "$$out" internal/rpc/console/dist || { echo "web-check: the bundle is stale: run make web" >&2; exit 1; }

.PHONY: terraform
terraform: ## Build bin/terraform-provider-argon
	$(GO) build -C terraform -o ../bin/terraform-provider-argon

.PHONY: terraform-docs
terraform-docs: terraform $(OPENTOFU) ## Generate the provider's reference in terraform/docs
	terraform/docs.sh $(abspath $(OPENTOFU) bin)

.PHONY: deb
deb: $(ARCHITECTURES:%=deb-%) ## Build bin/argon_amd64.deb and bin/argon_arm64.deb

deb-%: build cross-%
	scripts/release/deb.sh '$(VERSION)' $*

.PHONY: release
release: ## Build the binaries, packages, SBOMs and checksums of a release in dist/
	@[ -z "$$(git status --porcelain)" ] || { echo "release: commit or remove the changes in this tree" >&2; exit 1; }
	@scripts/need.sh jq=jq
	$(MAKE) deb VERSION=$(RELEASE)
	scripts/release/dist.sh $(RELEASE) $(ARCHITECTURES)

.PHONY: vulncheck
vulncheck: ## Check the Go dependencies for known vulnerabilities (needs internet access)
	check=$$($(GO) tool -n -modfile=tools/release/go.mod govulncheck) && $$check ./... && $$check -C terraform ./...

# cross-ARCH builds build/ARCH/argon. An overlay replaces the embedded helpers, which are for this host.
cross-%: within
	GOARCH=$* $(GO) build -ldflags '-s -w' -o build/$*/ ./cmd/shim ./cmd/setup ./cmd/guestinit ./cmd/probe
	@printf '{"Replace": {"%s": "%s", "%s": "%s", "%s": "%s", "%s": "%s"}}' \
		internal/image/bootdisk/program build/$*/guestinit internal/cli/burnin/program build/$*/probe \
		$(foreach h,shim setup,internal/app/container/helpers/$h build/$*/$h) >build/$*/overlay.json
	GOARCH=$* $(GO) build -overlay build/$*/overlay.json -tags within -ldflags '$(LDFLAGS)' -o build/$*/argon ./cmd/argon

.PHONY: demo
demo: needs-demo build $(DEMO_GUEST) $(PROGRAM) ## Run machines, apps and a share on three servers, then kill a server to show failover
	bin/argon demo --guest $(DEMO_GUEST) --app $(PROGRAM)

.PHONY: record-demo
record-demo: needs-demo build $(DEMO_GUEST) $(PROGRAM) ## Record the demo for the README (needs root and Node.js)
	@scripts/need.sh asciinema=asciinema
	asciinema rec --quiet --overwrite --cols 120 --rows 30 --idle-time-limit 2 build/demo.cast \
		--command 'bin/argon demo --guest $(DEMO_GUEST) --app $(PROGRAM) 2>&1 | cat'
	npx --yes svg-term-cli@2.1.1 --in build/demo.cast --out docs/images/demo.svg --no-cursor --padding 12

.PHONY: needs-demo
needs-demo:
	@scripts/need.sh $(RUN_NEEDS) $(GUEST_NEEDS) $(if $(filter 0,$(shell id -u)),runc=runc mkfs.xfs=xfsprogs ganesha.nfsd=nfs-ganesha-vfs)

.PHONY: needs-test
needs-test:
	@scripts/need.sh $(RUN_NEEDS) $(GUEST_NEEDS) $(TEST_NEEDS)

.PHONY: needs-ci
needs-ci:
	@scripts/need.sh $(RUN_NEEDS) $(GUEST_NEEDS) $(TEST_NEEDS) $(CI_NEEDS) $(CEPH_NEEDS)

.PHONY: needs-long
needs-long: needs-ci $(SEAWEEDFS) $(OPENTOFU)
	@scripts/need.sh $(EMULATOR_NEEDS) pebble=pebble podman=podman faketime=faketime smbd=samba
	@scripts/need.sh keepalived=keepalived ufw=ufw firewalld=firewalld prometheus=prometheus docker-registry=docker-registry
	@scripts/need.sh ansible=ansible-core

$(SEAWEEDFS):
	@command -v micromamba >/dev/null || { echo "need: install micromamba, or copy the weed binary of SeaweedFS to $@" >&2; exit 1; }
	micromamba create --yes --quiet --prefix $(abspath build/seaweedfs) --channel conda-forge seaweedfs=4.18

$(OPENTOFU):
	@command -v micromamba >/dev/null || { echo "need: install micromamba, or copy the tofu binary of OpenTofu to $@" >&2; exit 1; }
	micromamba create --yes --quiet --prefix $(abspath build/opentofu) --channel conda-forge opentofu=1.11

.PHONY: needs-ceph
needs-ceph: ## Install Ceph and nbdkit, the optional baselines for make bench
	@scripts/need.sh $(CEPH_NEEDS) nbdkit=nbdkit

$(GUEST): $(wildcard test/guest/* test/guest/counter/*)
	@mkdir -p $(@D)
	test/guest/tiny.sh $@

$(DEMO_GUEST): $(wildcard test/guest/* test/guest/counter/* test/guest/ledger/*)
	@mkdir -p $(@D)
	test/guest/tiny.sh $@ nfs

$(PROGRAM): test/program/main.go
	$(GO) build -o $@ ./test/program

# The test tiers are described in CONTRIBUTING.md. In CI, an unlisted skip is a failure.
REPORT   = $(GO) run ./test/report $(if $(CI),-strict)
PACKAGES = $$(go list ./... | grep -v '/test/e2e$$\|/test/install$$')
# Many tests wait for timeouts, so more packages run at once than there are cores.
UNIT     = $(TEST_FLAGS) -p 4 -timeout 20m
E2E      = $(GO) test $(TEST_FLAGS) -count 1 ./test/e2e
TEST_FLAGS = -json -vet=off -toolexec 'env GOGC=400'
SLOW     = $(shell grep -o '^Test\w*' test/tiers/slow.txt | paste -sd '|')
SLOW_PACKAGES = $$(grep -rlE --include '*_test.go' --exclude-dir e2e '^func ($(SLOW))\(' . | xargs dirname | sort -u)

.PHONY: test
test: needs-test build $(GUEST) ## Run unit tests, 100 simulation seeds and the main end-to-end tests
	$(GO) test $(UNIT) -skip '^(TestSoak.*|$(SLOW))$$' $(PACKAGES) | $(REPORT)
	$(GO) test -C terraform -json ./... | $(REPORT)
	$(E2E) -parallel 3 -timeout 20m -tier quick | $(REPORT)

.PHONY: test-slow
test-slow: needs-ci build $(GUEST) ## Run the unit tests that test leaves out
	$(GO) test $(UNIT) -run '^($(SLOW))$$' $(SLOW_PACKAGES) | $(REPORT)

# Running every package under the race detector takes about 20 minutes on two cores. CI therefore
# runs it only on replication and fencing, and qualify runs it on all packages.
RACE_CORE := $(addprefix ./internal/,agent/fence agent/network cluster/lease cluster/multipath host/supervisor \
	volume/mirror volume/nbd volume/replica)

.PHONY: build-race
build-race:
	go build -race $(RACE_CORE)

.PHONY: test-race-core
test-race-core: needs-ci ## Run the replication and fencing tests with the race detector
	go test -race $(UNIT) $(RACE_CORE) | $(REPORT)

.PHONY: test-e2e
test-e2e: needs-ci web-deps build $(GUEST) ## Run the end-to-end tests not covered by test or qualify
	$(E2E) -parallel 3 -timeout 50m -tier ci | $(REPORT)

.PHONY: test-terraform
test-terraform: needs-ci terraform-docs build $(GUEST) ## Test the Terraform provider with OpenTofu, and check its reference (needs root)
	@git diff --quiet terraform/docs || { echo "test-terraform: the provider's reference was stale: commit it" >&2; exit 1; }
	$(E2E) -parallel 2 -timeout 40m -run '^TestTerraform' | $(REPORT)

.PHONY: test-platform
test-platform: needs-test build $(GUEST) ## Run the tests that depend most on the versions of QEMU and runc
	$(GO) test $(UNIT) -count 1 -run '^TestConformance$$' ./internal/hypervisor/qemu | $(REPORT)
	$(E2E) -parallel 3 -timeout 20m -tier quick | $(REPORT)

.PHONY: test-debian13
test-debian13: ## Run the demo and test-platform on Debian 13 (needs root)
	test/debian13.sh make demo test-platform

# runc's seccomp support needs cgo.
.PHONY: newest-runc
newest-runc: ## Build the newest release of runc as build/runc/runc
	@scripts/need.sh gcc=gcc pkg-config=pkgconf /usr/include/seccomp.h=libseccomp-dev
	CGO_ENABLED=1 GOBIN=$(abspath build/runc) go install -tags seccomp github.com/opencontainers/runc@latest
	build/runc/runc --version

QUALIFY = $(GO) run ./test/qualify -run '$(value RUN)' -since '$(SINCE)'

.PHONY: qualify
qualify: needs-long web-deps build $(GUEST) ## Run the tests outside CI, oldest result first (MINUTES=N, RUN=REGEXP, SINCE=COMMIT)
	@$(QUALIFY) -time '$(or $(MINUTES),0)m'

.PHONY: qualify-status
qualify-status: ## List the tests outside CI that failed, never ran, or last passed before the commit SINCE
	@$(QUALIFY) -status

.PHONY: test-lag
test-lag: needs-ci build $(GUEST) ## Run the tests with delayed catalog views on every server to expose races
	$(GO) test -tags lag -p 2 -timeout 90m ./...

SEEDS ?= 20000

.PHONY: sim
sim: ## Simulate the volume replication protocol with SEEDS seeds
	go test -timeout 0 ./internal/volume/mirror/sim -run TestSeeds -seeds $(SEEDS)

.PHONY: sim-forever
sim-forever: ## Run the simulation with new seeds until it fails
	while go test -timeout 0 ./internal/volume/mirror/sim -run TestSeeds -seeds $(SEEDS) -first $$(date +%s%N); do :; done

SEED ?= 0

.PHONY: soak
soak: needs-ci ## Inject faults into five servers under volume I/O for MINUTES (needs root; SEED=N repeats a run)
	go test -timeout 0 ./test/soak -run '^$(or $(SOAK),TestSoak)$$' -v -minutes $(or $(MINUTES),10) -seed $(SEED)

OPS ?= 10000

.PHONY: random
random: ## Send OPS random API calls to simulated servers and check the invariants (SEED=N repeats a run)
	$(GO) test -count 1 -timeout 0 ./test/random -run '^TestRandom$$' -v -ops $(OPS) -seed $(SEED)

FUZZTIME ?= 30s

.PHONY: fuzz
fuzz: ## Run each fuzz test in turn for FUZZTIME
	@set -e; for file in $$(git grep -l '^func Fuzz' -- '*_test.go'); do \
		for name in $$(sed -nE 's/^func (Fuzz[A-Za-z0-9_]*).*/\1/p' $$file); do \
			echo "$$name ($$(dirname $$file))"; \
			go test ./$$(dirname $$file) -run '^$$' -fuzz "^$$name\$$" -fuzztime $(FUZZTIME); \
		done; \
	done

.PHONY: bench
bench: needs-ci build $(GUEST) ## Benchmark failover, startup, idle load and volumes (run needs-ceph first to compare with Ceph)
	@scripts/need.sh caddy=caddy nginx=nginx-light h2load=nghttp2-client
	go test -run '^$$' -bench . -benchtime 1x -v -timeout 120m ./bench/...

SERVERS ?= 5000

.PHONY: bench-scale
bench-scale: ## Benchmark resource use and failure recovery with 50, 500 and 5,000 simulated servers (up to SERVERS)
	go test -run '^$$' -bench 'Cluster$$' -benchtime 1x -largest $(SERVERS) -v -timeout 60m ./bench
	go test -run '^$$' -bench 'Cluster$$' -benchtime 1x -largest $(SERVERS) -voters 3 -steps leader -v -timeout 60m ./bench
	go test -run '^$$' -bench 'Cluster$$' -benchtime 1x -largest 500 -voters 5 -steps faults -v ./bench
	go test -run '^$$' -bench 'Cluster$$' -benchtime 1x -largest $(SERVERS) -steps stall -v -timeout 60m ./bench

.PHONY: lint
lint: ## Check formatting, and run the linters in .golangci.yml
	$(LINT) run
	lint=$$($(subst go tool,go tool -n,$(LINT))) && cd terraform && $$lint run

.PHONY: format
format: ## Format the Go code
	$(LINT) fmt

# Writes the files in REFERENCE_FILES below the directory given as the next argument.
REFERENCE = $(BUF) build -o - | $(GO) run ./internal/cli/docgen reference /dev/stdin
REFERENCE_FILES := docs/reference/cli.md docs/reference/api.md docs/reference/openapi.yaml api/schema/comments/comments.json

.PHONY: generate
generate: ## Generate the API code from api/**/*.proto, and the CLI and API reference in docs/reference
	$(BUF) generate
	$(REFERENCE) .

# The baseline schema that clients and stored catalogs depend on (docs/decisions/0117).
ACCEPTED := api/accepted.binpb.gz

.PHONY: proto-accept
proto-accept: ## Accept the current schema as the compatibility baseline
	$(BUF) build api --exclude-source-info -o $(ACCEPTED)

.PHONY: proto-check
proto-check: ## Lint the API, and check for breaking changes and stale generated files
	$(BUF) lint
	$(BUF) breaking api --against $(ACCEPTED)
	@out=$$(mktemp -d) && trap 'rm -rf "$$out"' EXIT && $(BUF) generate --output "$$out/fresh" && \
		grep -rlE '^// Code generated .* DO NOT EDIT\.$$' api | xargs cp --parents -t "$$out" && \
		diff -r "$$out/fresh/api" "$$out/api" || { echo "proto-check: generated code is stale: run make generate" >&2; exit 1; }
	@out=$$(mktemp -d) && trap 'rm -rf "$$out"' EXIT && $(REFERENCE) "$$out" && \
		$(foreach f,$(REFERENCE_FILES),diff -u $f "$$out/$f" &&) true || \
		{ echo "proto-check: the reference is stale: run make generate" >&2; exit 1; }

.PHONY: clean
clean: ## Remove build outputs
	rm -rf bin build dist internal/app/container/helpers/{shim,setup} internal/{image/bootdisk,cli/burnin}/program
