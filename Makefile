# make demo   see a machine survive the loss of its server
# make test   everything: unit, simulation, end-to-end
# make lint   formatting, vet, staticcheck
# make help   the rest

SHELL   := /bin/bash
ifeq ($(filter help clean needs-%,$(or $(MAKECMDGOALS),help)),)
export PATH := $(or $(shell scripts/go.sh),$(error no Go))$(if $(PATH),:)$(PATH)
endif
VERSION := $(shell git describe --tags --always --dirty 2>/dev/null)
LDFLAGS := -s -w -X main.version=$(VERSION)
# As argon is built: what one step has compiled, the next need not.
GO      := CGO_ENABLED=0 GOFLAGS="-trimpath $(GOFLAGS)" go
TOOL    := $(GO) tool -modfile=tools/go.mod
BUF     := $(GO) tool -modfile=tools/buf/go.mod buf
GUEST   := build/tiny.img
PROGRAM := build/program

# What a fresh Debian lacks: PROOF=PACKAGE for scripts/need.sh.
RUN_NEEDS   := qemu-system-x86_64=qemu-system-x86 qemu-img=qemu-utils ip=iproute2
GUEST_NEEDS := cpio=cpio mkfs.ext4=e2fsprogs sfdisk=fdisk grub-mkimage=grub-common \
	/usr/lib/grub/i386-pc/boot.img=grub-pc-bin xz=xz-utils
TEST_NEEDS  := gcc=gcc /usr/include/stdlib.h=libc6-dev nbdcopy=libnbd-bin nbdsh=python3-libnbd fio=fio \
	mmdebstrap=mmdebstrap fakeroot=fakeroot losetup=mount bzip2=bzip2 /usr/share/OVMF/OVMF_CODE_4M.fd=ovmf \
	virsh=libvirt-clients debugfs=e2fsprogs mkfs.vfat=dosfstools mcopy=mtools /usr/lib/grub/x86_64-efi/fat.mod=grub-efi-amd64-bin \
	xorriso=xorriso mkfs.xfs=xfsprogs mkfs.btrfs=btrfs-progs curl=curl ssh=openssh-client runc=runc busybox=busybox-static \
	swtpm=swtpm tpm2=tpm2-tools efibootmgr=efibootmgr /usr/lib/memtest86+/memtest86+x64.iso=memtest86+
CEPH_NEEDS  := ceph-mon=ceph-mon ceph-mgr=ceph-mgr ceph-osd=ceph-osd ceph=ceph-common rbd=ceph-common nbdkit=nbdkit

.PHONY: help
help: ## what can be made
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | sort | expand -t 16

.PHONY: build
build: within ## bin/argon
	$(GO) build -tags within -ldflags '$(LDFLAGS)' -o bin/argon ./cmd/argon

.PHONY: within
within: ## the small programs that argon has within itself
	$(GO) build -ldflags '-s -w' -o internal/container/programs/ ./cmd/keeper ./cmd/maker
	$(GO) build -ldflags '-s -w' -o internal/image/bootdisk/program ./cmd/guestinit

.PHONY: deb
deb: build ## bin/argon.deb: program, unit, kernel settings and completion
	@scripts/deb.sh '$(VERSION)' bin/argon.deb

.PHONY: demo
demo: needs-demo build $(GUEST) $(PROGRAM) ## three servers, a machine, programs, one server killed: nothing lost
	bin/argon demo --guest $(GUEST) --program $(PROGRAM)

.PHONY: needs-demo
needs-demo:
	@scripts/need.sh $(RUN_NEEDS) $(GUEST_NEEDS) $(if $(filter 0,$(shell id -u)),runc=runc)

.PHONY: needs-test
needs-test:
	@scripts/need.sh $(RUN_NEEDS) $(GUEST_NEEDS) $(TEST_NEEDS)

.PHONY: needs-ceph
needs-ceph: ## Ceph and nbdkit, which make bench compares with if they are there
	@scripts/need.sh $(CEPH_NEEDS)

$(GUEST): $(wildcard test/guest/*)
	@mkdir -p $(@D)
	test/guest/tiny.sh $@

$(PROGRAM): test/program/main.go
	$(GO) build -o $@ ./test/program

.PHONY: test
test: needs-test build $(GUEST) ## unit, simulation and end-to-end tests
	go test -race -timeout 15m $$(go list ./... | grep -v '/argon/test/\|/mirror/sim$$')
	$(GO) test -timeout 10m ./internal/volume/mirror/sim -seeds 2000 -v
	go test -race -p 2 -timeout 60m $$(go list ./test/... | grep -v /soak)
	go test -race ./test/soak

.PHONY: test-lag
test-lag: needs-test build $(GUEST) ## the tests with every server's view of the catalog held back: finds races
	$(GO) test -tags lag -p 2 -timeout 90m ./...

.PHONY: test-long
test-long: needs-test build ## Debian's own installer, and a Debian that is absorbed while its PostgreSQL commits
	go test -timeout 60m ./test/e2e -run 'TestDebianInstaller|TestOldHost' -long -v

SEEDS ?= 20000

.PHONY: sim
sim: ## the volume protocol in a simulated world, SEEDS worlds
	go test -timeout 0 ./internal/volume/mirror/sim -run TestSeeds -seeds $(SEEDS)

.PHONY: sim-forever
sim-forever: ## the same with other seeds each time, until it fails
	while go test -timeout 0 ./internal/volume/mirror/sim -run TestSeeds -seeds $(SEEDS) -first $$(date +%s%N); do :; done

MINUTES ?= 10
SEED ?= 0

.PHONY: soak
soak: needs-test ## five servers that fail for MINUTES while volumes are used (root); SEED=N repeats a run
	go test -timeout 0 ./test/soak -run TestSoak -v -minutes $(MINUTES) -seed $(SEED)

FUZZTIME ?= 30s

.PHONY: fuzz
fuzz: ## every fuzz test, FUZZTIME each, one after the other
	@set -e; for file in $$(git grep -l '^func Fuzz' -- '*_test.go'); do \
		for name in $$(sed -nE 's/^func (Fuzz[A-Za-z0-9_]*).*/\1/p' $$file); do \
			echo "$$name ($$(dirname $$file))"; \
			go test ./$$(dirname $$file) -run '^$$' -fuzz "^$$name\$$" -fuzztime $(FUZZTIME); \
		done; \
	done

.PHONY: bench
bench: needs-test build $(GUEST) ## failover, start, idle and volume measurements; needs-ceph to compare with Ceph
	go test -run '^$$' -bench . -benchtime 1x -v -timeout 120m ./bench/...

SERVERS ?= 5000

.PHONY: bench-scale
bench-scale: ## clusters of 50, 500 and 5,000 made-up servers, up to SERVERS: what they cost, and how they stand losses
	go test -run '^$$' -bench 'Cluster$$' -benchtime 1x -largest $(SERVERS) -v -timeout 60m ./bench
	go test -run '^$$' -bench 'Cluster$$' -benchtime 1x -largest $(SERVERS) -voters 3 -steps leader -v -timeout 60m ./bench
	go test -run '^$$' -bench 'Cluster$$' -benchtime 1x -largest 500 -voters 5 -steps faults -v ./bench
	go test -run '^$$' -bench 'Cluster$$' -benchtime 1x -largest 500 -steps stall -v ./bench

.PHONY: lint
lint: ## formatting, vet, staticcheck
	@unformatted=$$($(TOOL) gofumpt -l $$(git ls-files '*.go' ':!*.pb.go' ':!*.connect.go')); \
		if [[ -n $$unformatted ]]; then echo "lint: not formatted, run make format:" $$unformatted >&2; exit 1; fi
	$(GO) vet ./...
	$(TOOL) staticcheck ./...

.PHONY: format
format: ## format the Go code
	$(TOOL) gofumpt -w $$(git ls-files '*.go' ':!*.pb.go' ':!*.connect.go')

.PHONY: generate
generate: ## the API's code from api/**/*.proto
	$(BUF) generate

# The schema that clients and catalogs rely on (docs/decisions/0033).
ACCEPTED := api/accepted.binpb.gz

.PHONY: proto-accept
proto-accept: ## from now on clients and catalogs rely on the schema as it is
	$(BUF) build --exclude-source-info -o $(ACCEPTED)

.PHONY: proto-check
proto-check: ## lint the API, and find what breaks clients and catalogs that there are, or stale code
	$(BUF) lint
	$(BUF) breaking --against $(ACCEPTED)
	@out=$$(mktemp -d) && trap 'rm -rf "$$out"' EXIT && $(BUF) generate --output "$$out" && \
		diff -r --exclude='*.proto' --exclude='*.binpb.gz' "$$out/api" api || { echo "proto-check: generated code is stale: run make generate" >&2; exit 1; }

.PHONY: clean
clean: ## remove what was built
	rm -rf bin build internal/container/programs/{keeper,maker} internal/image/bootdisk/program
