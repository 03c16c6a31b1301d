#!/usr/bin/env python3
"""Sends the same random commands and scripts to a playground and to `redis-server`, and compares the replies.

Usage: compare.py [SEED [ROUNDS]]"""

import pathlib
import random
import re
import socket
import subprocess
import sys
import tempfile
import time

from run import playground

WORDS = {
    "key": ["a", "b", "{t}c", "{t}d"],
    "field": ["f", "g"],
    "value": ["1", "-7", "10", "text", "", "2.5", "x y/z"],
    "number": ["0", "1", "3", "-2"],
    "place": ["0", "1", "5"],
    "bit": ["0", "1"],
    # Fixed times, so that the two clocks don't matter.
    "time": ["1", "4000000000", "4100000000"],
    "if": ["NX", "XX"],
    "than": ["GT", "LT"],
    "db": ["0", "1", "15"],
}
COMMANDS = re.split(r",\s+", """GET key, SET key value, SET key value if, SET key value GET, SET key value EXAT time,
    SET key value KEEPTTL, SETNX key value, GETSET key value, GETDEL key, GETEX key PERSIST, MGET key key,
    MSET key value key value, MSETNX key value key value, APPEND key value, STRLEN key, GETRANGE key place place,
    INCR key, DECRBY key number, GETBIT key place, BITCOUNT key, DEL key key, EXISTS key key, TYPE key, RENAME key key,
    RENAMENX key key, COPY key copy DB db, EXPIREAT key time, EXPIREAT key time if, EXPIREAT key time than,
    EXPIREAT key time XX than, PERSIST key, EXPIRETIME key, HSET key field value, HSETNX key field value, HGET key field,
    HMGET key field field, HDEL key field, HLEN key, HINCRBY key field number, SELECT db, ECHO value, PING""")
EXPRESSIONS = [
    "nil", "true", "false", "3.99", "-3.99", "2^53", "'text'", "{1, nil, 2}", "{1, {false, {'x'}}, name = 2}", "KEYS", "ARGV",
    "#KEYS", "{ok = 'FINE'}", "{err = 'MINE went wrong'}", "redis.status_reply('a b')", "redis.error_reply('MINE b')",
    "redis.error_reply('word')", "redis.sha1hex(ARGV[1])", "tonumber(ARGV[1])", "type(last)", "last",
    "cjson.encode(not (type(last) == 'table' and last.err) and last)",
    "redis.call('echo', 0.1)", "redis.call('echo', 1e15)", "redis.call('echo', 1e20)", "redis.pcall('echo', {})",
    "redis.pcall('get')", "redis.pcall('multi')", "#redis.pcall('hgetall', 'a')", "{pcall(error, 'x')}", "error('stop')",
    "error({err = 'MINE stop'})", "missing", "{pcall(redis.call, 'incr', 'a')}", "(pcall(cjson.decode, '{'))",
    "cjson.encode({1, 0.1, 1e15, '/\\0\\n\\127é', {}, {a = cjson.null}, {[3] = true}, {[-1] = 2}})",
    "cjson.encode({[20] = 1})", "cjson.decode('[1.5, null, \"\\\\u00e9\", [true], 1e3]')",
    "cjson.decode('{\"a\": {\"b\": 2}}').a.b", "string.format('%5.2f %q', 1 / 3, ARGV[1])", "{unpack({1, 2, 3}, 2)}",
    "(function(t) table.insert(t, 1, 5) table.sort(t) return t end)({9, 2})", "{xpcall(error, type)}",
]
PATTERN_PARTS = ["a", "b", ".", "%d", "%A", "%s", "%p", "[ab]", "[^a]", "[a-c1]", "[%d-]", "[]a]", "%(", "%."]


class Generator(random.Random):
    def command(self):
        return [self.choice(WORDS.get(word, [word])) for word in self.choice(COMMANDS).split()]

    def pattern(self):
        def item():
            single = self.choice(PATTERN_PARTS) + self.choice(["", "", "*", "+", "-", "?"])
            return self.choice([single] * 6 + [f"({single})"] * 3 + ["()", "%b()", "%f[%w]"])

        start = self.choice(["", "", "", "^", "(.)%1"])
        return start + "".join(item() for _ in range(self.randrange(4))) + self.choice(["", "", "", "$"])

    def search(self):
        text = "".join(self.choices("aaabb1 ().-]", k=self.randrange(9)))
        both, start = f"'{text}', '{self.pattern()}'", self.randrange(-4, 11)
        replacement = self.choice(["'<%0%%>'", "'%1%1'", "{a = 7}", "string.upper", "'', 2"])
        return self.choice([
            f"{{string.find({both}, {start})}}",
            f"{{string.find('{text}', '{text[2:4]}', {start}, true)}}",
            f"{{string.match({both})}}",
            f"{{string.gsub({both}, {replacement})}}",
            f"(function(t) for a, b in string.gmatch({both}) do t[#t + 1] = {{a, b}} end return t end)({{}})",
        ])

    def script(self):
        lines = ["local out, last = {}"]
        for _ in range(self.randrange(1, 9)):
            call = f"redis.{self.choice(['call', 'pcall', 'pcall'])}({', '.join(map(repr, self.command()))})"
            line = self.choice([
                f"last = {call} out[#out + 1] = last",
                f"if last then last = {call} end",
                f"out[#out + 1] = {self.choice(EXPRESSIONS)}",
                f"out[#out + 1] = {self.search()}",
            ])
            lines.append(line)
        lines.append(f"return {self.choice(['out'] * 5 + [self.choice(EXPRESSIONS)])}")
        keys = self.sample(WORDS["key"], self.randrange(5))
        return [self.choice(["EVAL"] * 9 + ["EVAL_RO"]), "\n".join(lines), str(len(keys)), *keys, self.choice(WORDS["value"])]

    def pipeline(self):
        requests = [self.choice([self.command, self.script])() for _ in range(self.randrange(1, 6))]
        return self.choice([requests] * 3 + [[["MULTI"], *requests, ["EXEC"]], [["HELLO", self.choice("23")], *requests]])


def read_reply(stream):
    line = stream.readline().rstrip(b"\r\n")
    kind, rest = line[:1], line[1:]
    if kind == b"$" and rest != b"-1":
        return kind + stream.read(int(rest) + 2)[:-2]
    if kind in (b"*", b"%") and rest != b"-1":
        return [read_reply(stream) for _ in range(int(rest) * (2 if kind == b"%" else 1))]
    # Of an error, programs only understand the first word.
    return line.split()[0] if kind == b"-" else line


def ask(stream, requests):
    for words in requests:
        stream.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in map(str.encode, words)))
    stream.flush()
    return [read_reply(stream) for _ in requests]


def compare(ours, theirs, seed, rounds):
    generator, count = Generator(seed), 0
    for number in range(rounds):
        requests = generator.pipeline()
        for request, our, their in zip(requests, ask(ours, requests), ask(theirs, requests), strict=True):
            if our != their and request[0] != "HELLO":
                sent = "\n\n".join(map(" ".join, requests))
                sys.exit(f"{sent}\n\nseed {seed}, round {number}: {request[0]} differs\nhere:  {our}\nRedis: {their}")
        count += len(requests)
    print(f"seed {seed}: {count} requests got the same replies")


def main(seed=1, rounds=1000):
    with tempfile.TemporaryDirectory() as directory, playground(pathlib.Path(directory, "cluster")) as address:
        command = ["redis-server", "--port", "0", "--unixsocket", "socket", "--save", ""]
        with subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL) as server:
            try:
                ours, theirs = socket.create_connection(address.rsplit(":", 1), 60), socket.socket(socket.AF_UNIX)
                while theirs.connect_ex(f"{directory}/socket") != 0 and server.poll() is None:
                    time.sleep(0.05)
                compare(ours.makefile("rwb"), theirs.makefile("rwb"), seed, rounds)
            finally:
                server.terminate()


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
