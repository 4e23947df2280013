package config

import (
	"strings"
	"testing"
)

func TestPastedJAASSection(t *testing.T) {
	const entry = `org.apache.kafka.common.security.plain.PlainLoginModule required user_a="{b}";`
	for _, begin := range []string{"KafkaServer { ", "KafkaServer{", "KafkaServer\n{\n", "KafkaServer {"} {
		_, err := plainUsers(begin + entry + "\n};")
		if err == nil || !strings.Contains(err.Error(), "between the braces") {
			t.Errorf("a section that begins with %q gives %v, want the advice to use the text between the braces",
				begin, err)
		}
	}
	if users, err := plainUsers(entry); err != nil || users["a"] != "{b}" {
		t.Errorf("the entry alone: %v, %v", users, err)
	}
}
