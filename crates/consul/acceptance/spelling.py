"""Random spellings of a request that all mean the same to Consul."""

import base64
import re
from dataclasses import dataclass
from random import Random


@dataclass
class Spelling:
    """The number of draws must not depend on indexes or session IDs, because those differ between the servers."""

    random: Random

    def request(self, line: str) -> str:
        if self.random.random() < 0.5:
            return line
        method, target = line.split()
        path, _, query = target.partition("?")
        family, slash, rest = path.partition("/")
        slashes = ["/", "/", "//", "///", "/./"]
        inner = [*slashes, "%2F", "/%2f", "/%2E/"] if family == "kv" else slashes
        # Scatter refuses a recursive delete whose last segment is redundant.
        pattern = "/(?!$)" if (method, query) == ("DELETE", "recurse") else "/"
        rest = re.sub(pattern, lambda _: self.random.choice(inner), rest)
        path = self.random.choice(["", "/"]) + family + (slash and self.random.choice(slashes)) + rest
        # "%3" and a digit are the percent-encoding of that digit.
        query = re.sub("(flags|cas)=", lambda name: name[0] + self.random.choice(["", "00", "%3"]), query)
        return f"{method} {path}?{self.random.choice(['', '&', 'token=&', 'token=a%2Bb&'])}{query}"

    def fields(self, fields: dict[str, object]) -> dict[str, object]:
        """Varies the case of the names. An empty value may be omitted, or become null."""
        return {
            self.random.choice([name, name.lower(), name.upper()]): value or self.random.choice([value, None])
            for name, value in fields.items()
            if value or self.random.random() < 0.5
        }

    def value(self, encoded: str) -> object:
        with_spare_bit = re.sub("[^=](?==)", lambda last: chr(ord(last[0]) + 1), encoded)
        with_line_breaks = f"{encoded[:5]}\r\n{encoded[5:]}\n"
        return self.random.choice([encoded, with_spare_bit, with_line_breaks, list(base64.b64decode(encoded))])
