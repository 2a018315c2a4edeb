package ingress

import (
	"fmt"

	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"
)

// skBuff holds the offsets, in bits, of the fields of the kernel's struct sk_buff that struct __sk_buff does not expose.
type skBuff struct{ ipSummed, csumStart, csumOffset, macHeader btf.Bits }

// locateFields finds the fields in the running kernel's type information (CONFIG_DEBUG_INFO_BTF).
func locateFields() (s skBuff, _ error) {
	types, err := btf.LoadKernelSpec()
	if err != nil {
		return s, fmt.Errorf("load the kernel's BTF: %w", err)
	}
	var skb *btf.Struct
	if err := types.TypeByName("sk_buff", &skb); err != nil {
		return s, fmt.Errorf("find struct sk_buff: %w", err)
	}
	for name, offset := range map[string]*btf.Bits{
		"ip_summed": &s.ipSummed, "csum_start": &s.csumStart, "csum_offset": &s.csumOffset, "mac_header": &s.macHeader,
	} {
		var found bool
		if *offset, found = offsetOf(skb, name); !found {
			return s, fmt.Errorf("struct sk_buff has no field %s", name)
		}
	}
	return s, nil
}

// offsetOf also searches the anonymous structs and unions in a type.
func offsetOf(t btf.Type, name string) (_ btf.Bits, found bool) {
	var members []btf.Member
	switch t := t.(type) {
	case *btf.Struct:
		members = t.Members
	case *btf.Union:
		members = t.Members
	}
	for _, m := range members {
		if m.Name == name {
			return m.Offset, true
		}
		if m.Name != "" {
			continue
		}
		if offset, found := offsetOf(m.Type, name); found {
			return m.Offset + offset, true
		}
	}
	return 0, false
}

// readField loads the 16 bits at an offset in the frame's struct sk_buff into R0. It assumes a little-endian host.
func readField(at btf.Bits) asm.Instructions {
	const buffer, size = -8, 2
	return asm.Instructions{
		asm.Mov.Reg(asm.R1, asm.RFP), asm.Add.Imm(asm.R1, buffer), asm.Mov.Imm(asm.R2, size),
		asm.Mov.Reg(asm.R3, frame), asm.Add.Imm(asm.R3, int32(at.Bytes())),
		asm.FnProbeReadKernel.Call(), asm.JNE.Imm(asm.R0, 0, "drop"),
		asm.LoadMem(asm.R0, asm.RFP, buffer, asm.Half), asm.RSh.Imm(asm.R0, int32(at%8)),
	}
}
