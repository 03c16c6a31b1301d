"""Writes Rust code that uses every public item of `client` and `types` with its signature, from the JSON of rustdoc."""

CRATES = ("types", "client")
HEAD = "// Uses every public item of this release. Written by `record.py`: if it no longer compiles, mend the library.\n\n"
# Where the standard library and others export what they define elsewhere.
EXPORTED = {"Bytes": "bytes::Bytes", "BytesMut": "bytes::BytesMut", "Duration": "std::time::Duration", "Arc": "std::sync::Arc"}
EXPORTED |= {"BufMut": "bytes::BufMut"}
EXPORTED |= {name: f"std::collections::{name}" for name in ("BTreeMap", "BTreeSet", "HashMap")}
EXPORTED |= {name: f"std::ops::{name}" for name in ("Range", "RangeInclusive", "Bound")}
EXPORTED |= {"Instant": "std::time::Instant", "Ordering": "std::cmp::Ordering", "Future": "std::future::Future"}
PRELUDE = ("Option", "Result", "Vec", "String", "Box", "Into", "AsRef", "Iterator", "IntoIterator", "Fn", "FnMut", "FnOnce", "Clone")
EXPORTED |= {name: name for name in (*PRELUDE, "Send", "Sync", "Copy", "Ord", "PartialEq", "Default", "ExactSizeIterator")}


class UnnameableError(Exception):
    """A type of an internal crate. Programs can pass such values on, but can't rely on their names."""


def inner(thing):
    return next(iter(thing.items()))


class Program:
    def __init__(self, documents):
        self.documents, self.names, self.items = documents, {}, []
        self.crate = self.own_type = None
        for crate in CRATES:
            self.walk(crate, documents[crate]["root"], crate)

    def item(self, number):
        return self.documents[self.crate]["index"][str(number)]

    def defined_at(self, number):
        return "::".join(self.documents[self.crate]["paths"][str(number)]["path"])

    def walk(self, crate, module, path):
        self.crate = crate
        for item in map(self.item, self.item(module)["inner"]["module"]["items"]):
            kind, content = inner(item["inner"])
            name, number = (content["name"], content["id"]) if kind == "use" else (item["name"], item["id"])
            if kind == "module":
                self.walk(crate, number, f"{path}::{name}")
                continue
            is_local = str(number) in self.documents[crate]["index"]
            self.items.append((crate, number if is_local else None, f"{path}::{name}"))
            known = self.names.setdefault(self.defined_at(number), f"{path}::{name}")
            if path.count("::") + 1 < known.count("::") and known.startswith(crate):
                self.names[self.defined_at(number)] = f"{path}::{name}"

    def path(self, path):
        defined = self.defined_at(path["id"])
        is_foreign = defined.split("::")[0] in ("core", "alloc", "std", "bytes")
        name = self.names.get(defined) or (is_foreign and EXPORTED.get(defined.split("::")[-1]))
        if not name:
            raise UnnameableError
        kind, arguments = inner(path["args"]) if path["args"] else (None, None)
        if kind == "parenthesized":
            output = f" -> {self.type(arguments['output'])}" if arguments["output"] else ""
            return f"{name}({', '.join(map(self.type, arguments['inputs']))}){output}"
        if kind is None:
            return name
        listed = [it.get("lifetime") or self.type(it["type"]) for it in arguments["args"]]
        listed += [f"{it['name']} = {self.type(it['binding']['equality']['type'])}" for it in arguments["constraints"]]
        return f"{name}<{', '.join(listed)}>" if listed else name

    def bounds(self, bounds):
        return " + ".join(it.get("outlives") or self.path(it["trait_bound"]["trait"]) for it in bounds if "use" not in it)

    def type(self, described):
        match inner(described):
            case "resolved_path", path:
                return self.path(path)
            case "generic", "Self":
                return self.own_type
            case "primitive" | "generic", name:
                return name
            case "borrowed_ref", it:
                return f"&{it['lifetime'] + ' ' if it['lifetime'] else ''}{'mut ' * it['is_mutable']}{self.type(it['type'])}"
            case "tuple", parts:
                return f"({', '.join(map(self.type, parts))})"
            case "slice", element:
                return f"[{self.type(element)}]"
            case "array", it:
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "impl_trait", bounds:
                return f"impl {self.bounds(bounds)}"
        raise UnnameableError

    def type_or_blank(self, described):
        try:
            text = self.type(described)
        except UnnameableError:
            return "_"
        return "_" if "impl " in text or "'" in text.replace("'static", "") else text

    def generics(self, generics):
        named = [(it["name"], it["kind"].get("type", {})) for it in generics["params"]]
        return [f"{name}: {self.bounds(it.get('bounds', []))}" for name, it in named if not it.get("is_synthetic")]

    def function(self, path, function, outer):
        inputs, output = function["sig"]["inputs"], function["sig"]["output"]
        try:
            generics = ", ".join(outer + self.generics(function["generics"]))
            parameters = ", ".join(f"a{place}: {self.type(it)}" for place, (_, it) in enumerate(inputs))
        except UnnameableError:
            is_generic = function["generics"]["params"]
            return "" if is_generic else f"fn f() {{ let _ = {path}; }}"
        call = f"{path}({', '.join(f'a{place}' for place in range(len(inputs)))}){'.await' * function['header']['is_async']}"
        return f"async fn f<{generics}>({parameters}) {{ let _: {self.type_or_blank(output) if output else '()'} = {call}; }}"

    def fields(self, path, kind):
        """A line for each public field of a struct or of a variant."""
        form, content = inner(kind) if isinstance(kind, dict) else (None, [])
        numbers = content["fields"] if form in ("plain", "struct") else content
        yield f"fn f(it: {self.own_type}) {{ matches!(it, {path} {{ .. }}); }}"
        for field in (self.item(number) for number in numbers if number is not None):
            wanted = self.type_or_blank(field["inner"]["struct_field"])
            yield f"fn f(it: &{self.own_type}) {{ if let {path} {{ {field['name']}: a, .. }} = it {{ let _: &{wanted} = a; }} }}"

    def uses(self, path, item, outer=()):
        kind, content = inner(item["inner"])
        if kind == "function":
            yield self.function(path, content, list(outer))
        elif kind in ("constant", "assoc_const"):
            yield f"fn f() {{ let _: {self.type_or_blank(content['type'])} = {path}; }}"
        elif kind in ("struct", "enum") and not content["generics"]["params"]:
            self.own_type = path
            if kind == "struct":
                yield from self.fields(path, content["kind"])
            for variant in map(self.item, content.get("variants", [])):
                yield from self.fields(f"{path}::{variant['name']}", variant["inner"]["variant"]["kind"])
            for implementation in (self.item(number)["inner"]["impl"] for number in content["impls"]):
                for member in map(self.item, implementation["items"] if implementation["trait"] is None else []):
                    yield from self.uses(f"{path}::{member['name']}", member)

    def lines(self):
        for crate, number, path in self.items:
            self.crate = crate
            yield f"use {path} as _;"
            if number is not None and self.names[self.defined_at(number)] == path:
                yield from (f"const _: () = {{ {use} }};" for use in self.uses(path, self.item(number)) if use)
