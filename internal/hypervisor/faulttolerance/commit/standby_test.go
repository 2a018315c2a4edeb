package commit

import "testing"

func TestCheckpointCannotRewriteTheDeviceStateRepeatedly(t *testing.T) {
	s := Standby{Limits: Limits{DeviceBytes: MaxLen, BufferBytes: MaxLen}}
	zeros := Message{Kind: Devices, Len: MaxLen}
	for i, m := range []Message{zeros, {Kind: Commit, Off: MaxLen}, zeros} {
		if _, _, err := s.Receive(m); err != nil {
			t.Fatalf("message %d: %v", i, err)
		}
	}
	if _, _, err := s.Receive(zeros); err == nil {
		t.Error("the device state was accepted twice in one checkpoint")
	}
}
