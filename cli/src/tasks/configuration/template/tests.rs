use super::*;

fn render(text: &str) -> Result<String, String> {
    let values = |keys: &[(&str, &[u8])]| -> Values {
        keys.iter().map(|&(name, value)| (name.into(), value.to_vec().into())).collect()
    };
    let base = values(&[
        ("db/host", b"old"),
        ("hosts/b", b"2"),
        ("hosts/a", b"1"),
        ("hosts2", b"3"),
        ("json", br#"{"on": true, "ports": [80, 443], "none": null}"#),
        ("markup", b"<a & \"{{ b }}\">"),
        ("off", b"false"),
        ("version", b"1.10"),
        ("allow", br#"["10.0.0.1", "10.0.0.20"]"#),
        ("empty", b"[]"),
        ("ipv6", b"[::1]"),
        ("large", b"[12345678901234567890123, -1, 1e20]"),
        ("limit/a", b"4"),
        ("limit/b", b"16"),
        ("workers", b"4"),
        ("zero", b"0"),
        ("binary", b"\xff"),
    ]);
    let template = Template::new("site.html", text)?;
    template.render(texts(&[("app/", &base), ("prod/", &values(&[("db/host", b"new")]))]))
}

#[test]
fn templates_see_the_keys_as_text() {
    for (template, expected) in [
        ("{{ keys['db/host'] }} {{ keys.version }}\n\n", "new 1.10\n\n"),
        ("{{ keys.json | fromjson }}", r#"{"none": null, "on": true, "ports": [80, 443]}"#),
        ("{{ [1, 2] | join(',') }} {{ [1] | tojson(indent=1) | indent(2) }}", "1,2 [\n   1\n  ]"),
        (
            "{{ ' -7' | int + 1 }} {{ 'x' | int(3) }} {{ 2.5 | int }} {{ 'p@:s' | urlencode }}",
            "-6 3 2 p%40%3As",
        ),
        ("{{ keys.markup }}", "<a & \"{{ b }}\">"),
        ("{% for name, n in under('hosts/') | items %}{{ name }}={{ n }};{% endfor %}", "a=1;b=2;"),
        ("{% for name, n in under('hosts/').items() %}{{ name }}={{ n }};{% endfor %}", "a=1;b=2;"),
        (
            "{{ under('hosts/') | tojson }} {{ under('none/', allow_empty=true) | length }}",
            r#"{"a": "1", "b": "2"} 0"#,
        ),
        ("{% set j = keys.json | fromjson %}{{ j.on }} {{ j.ports[1] + 1 }} {{ j.none }}", "true 444 null"),
        ("{{ keys.off | bool }} {{ keys.gone | default('x') }} {{ 'gone' in keys }}", "false x false"),
    ] {
        assert_eq!(render(template).as_deref(), Ok(expected), "{template}");
    }
}

#[test]
fn no_filter_makes_a_text_of_a_missing_key() {
    let filters = "abs batch(1) bool capitalize chain dictsort e escape first float format fromjson indent int items \
                   join last lines list lower max min pprint replace('a','b') reverse round safe slice(1) sort \
                   split string sum title tojson toyaml b64encode trim unique upper urlencode zip";
    let printed = |filter| ["keys.gone", "[keys.gone]"].map(|value| format!("{{{{ {value} | {filter} }}}}"));
    let accepted = |template: String| Some((render(&template).ok()?, template));
    let accepted: Vec<_> = filters.split(' ').flat_map(printed).filter_map(accepted).collect();
    assert_eq!(accepted, []);
}

#[test]
fn errors_name_the_line_and_the_cause() {
    for (template, cause) in [
        ("{{ keys['db/hots'] }}", "db/hots"),
        ("{% if keys.gone %}{% endif %}", "keys.gone"),
        ("{{ keys.gone | tojson }}", "undefined"),
        ("{{ {'a': [keys.gone]} | tojson }}", "undefined"),
        ("{{ keys.gone | fromjson }}", "undefined"),
        ("{{ keys.gone | bool }}", "undefined"),
        ("{{ keys.version | bool }}", "true or false"),
        ("{{ keys.markup | fromjson }}", "invalid JSON"),
        ("{{ keys.binary }}", r#""app/binary" is not UTF-8"#),
        ("{% for _, value in keys | items %}{{ value }}{% endfor %}", "is not UTF-8"),
        ("{{ under('hots/') }}", "allow_empty=true"),
        ("{{ under('hosts') }}", r#"under("hosts/")"#),
        ("{{ fail('no host') }}", "no host"),
        ("{{ env.VAYLIX_NO_SUCH_VARIABLE }}", "VAYLIX_NO_SUCH_VARIABLE"),
        ("{{ ('1' * 40) | fromjson }}", "128 bits"),
        ("{{ 1 | b64encode }}", "not a string"),
        ("{{ debug }}", "undefined"),
        ("{{ keys.version | int }}", "not an integer"),
        ("{{ 'nan' | int }}", "not an integer"),
        ("{{ under('') }}", "is not UTF-8"),
        ("{{ {'a': keys.gone} }}", "undefined"),
        ("{{ [keys] | map(attribute='gone') | join(',') }}", "undefined"),
        ("{{ '%s' | format(keys.gone) }}", "undefined"),
        ("{{ keys | tojson }}", "is not UTF-8"),
        ("{% for a in keys %}", "syntax error"),
        ("{{ keys[“off”] }}", "syntax error"),
        ("{% include 'other' %}", "not found"),
        ("{{ 'a' | indent(99999999999999) }}", "at most 1000 spaces"),
        ("{{ 'a' | indent(width=99999999999999) }}", "at most 1000 spaces"),
        ("{{ [1] | tojson(indent='99999999999999' | int) }}", "at most 1000 spaces"),
        ("{% for _ in range(9999) %}{{ ('x' * 9999999) | length }}{% endfor %}", "too much"),
    ] {
        let message = render(&format!("first\n{template}")).unwrap_err();
        assert!(message.starts_with("site.html:2: ") && message.contains(cause), "{template}: {message}");
    }
}

#[test]
fn a_text_that_is_used_as_what_it_spells_asks_for_its_conversion() {
    let numbers = "W * 2; 2 * W; W + 1; W + W; W - 1; W / 2; W // 2; W % 2; W ** 2; -W; '-' * W; W > 16; 16 <= W; \
                   1 < W < 9; W == 4; 4 != W; W < keys['limit/b']; keys.markup > 1; W in [4, 8]; 4 in [W]; W is even; \
                   W is divisibleby 2; W is gt 16; W is eq 4; [W] | select('>', 16) | list; range(W); W | round; \
                   W | abs; [W] | sum; [W, '16'] | max; [W, 16] | min; [W, '16'] | sort; [1, 2][keys.zero]; \
                   [1, 2][:W]; under('limit/') | dictsort(by='value'); under('limit/') | items | sort(attribute='1'); \
                   (W | trim) * 2; 1 if keys.off else W * 2";
    let lists = "L | join(' '); L | length; L | count; L | first; L | last; L | list; L | sort; L | reverse; L | unique; \
                 L | max; L | map('upper'); L | select; L | batch(2); [1] | chain(L); [1] | zip(L); L[0]; L[1:]; L * 2; \
                 L + L; L + ['a']; L == []; '10.0.0.2' in L; 'a' not in L; 'a' is in L; keys.json.on | default(1); \
                 keys.json['on']; keys.json | items";
    let switches = "keys.off == false; keys.off is false";
    let statements = [
        ("{% for a in L %}{% endfor %}", "fromjson"),
        ("{% for a in W %}{% endfor %}", "| int"),
        ("{% set a, b = L %}", "fromjson"),
        ("{% macro m(n) %}{{ n * 2 }}{% endmacro %}{{ m(W) }}", "| int"),
        ("{% block b %}{{ W * 2 }}{% endblock %}", "| int"),
        ("{% for a in [L] recursive %}{{ loop(a) if loop.depth == 1 }}{% endfor %}", "fromjson"),
    ];
    let groups = [(numbers, "| int"), (lists, "fromjson"), (switches, "| bool")];
    let printed = groups.into_iter().flat_map(|(expressions, conversion)| {
        expressions.split("; ").map(move |expression| (format!("{{{{ {expression} }}}}"), conversion))
    });
    let all = printed.chain(statements.map(|(template, conversion)| (template.to_owned(), conversion)));
    let wrong = all.filter_map(|(template, conversion)| {
        let result =
            render(&format!("\n{}", template.replace('W', "keys.workers").replace('L', "keys.allow")));
        let is_right = |message: &String| {
            message.starts_with("site.html:2: ") && message.contains(conversion) && !message.contains("10.0")
        };
        (!result.as_ref().is_err_and(is_right)).then_some((template, result))
    });
    assert_eq!(Vec::from_iter(wrong), []);
}

#[test]
fn false_and_0_are_false_in_a_condition() {
    for (template, expected) in [
        ("{% if F %}on{% elif F %}maybe{% else %}off{% endif %}", "off"),
        ("{{ 1 if F else 2 }} {{ not F }} {{ 1 if keys.workers else 2 }}", "2 true 1"),
        ("{{ 1 if F and keys.workers else 2 }} {{ 1 if keys.workers and F else 2 }}", "2 2"),
        ("{{ 1 if F or F or keys.workers else 2 }} {{ 1 if F or F else 2 }}", "1 2"),
        ("{{ not (F or keys.workers) }} {{ 1 if ((F or 1) if true else 0) else 2 }}", "false 1"),
        ("{% for n in [F, '7'] if n %}{{ n }}{% endfor %}", "7"),
        ("{{ [F, '7'] | select | join }} {{ [F, '7'] | reject | length }}", "7 1"),
        ("{{ {'a': F, 'b': 'true'} | items | selectattr('1') | map('first') | join }}", "b"),
        ("{% macro m(a) %}{{ 1 if a else 2 }}{% endmacro %}{% block b %}{{ m(F) }}{% endblock %}", "2"),
        ("{{ 1 if F != '' else 2 }} {{ (F or 'default') == F }}", "1 true"),
    ] {
        for value in ["keys.off", "(keys.off | upper)", "keys.zero", "(keys.zero ~ '.0')"] {
            let template = template.replace('F', value);
            assert_eq!(render(&template).as_deref(), Ok(expected), "{template}");
        }
    }
}

#[test]
fn outside_a_condition_or_refuses_a_false_text_unless_a_constant_follows() {
    for template in [
        "{% set d = F or T %}{% if d %}on{% endif %}",
        "{{ (F or T) | bool }}",
        "{{ F or T or 'default' }}",
        "{{ (T and F) or T }}",
        "{{ F or 1 + T | length }}",
    ] {
        for value in ["keys.off", "keys.zero", "(keys.zero ~ '.0')", "('OFF' | lower)"] {
            let template = template.replace('T', "keys['hosts/a']").replace('F', value);
            let message = render(&format!("\n{template}")).unwrap_err();
            assert!(message.starts_with("site.html:2: "), "{template}: {message}");
            assert!(message.contains("a | bool or b | bool"), "{template}: {message}");
        }
    }
}

#[test]
fn and_or_and_not_give_their_result_outside_a_condition() {
    for (template, expected) in [
        ("{{ F | bool or T | bool }} {{ F | default(T, true) }}", "true false"),
        (
            "{{ keys['db/host'] or 'localhost' }} {{ F[:0] or 'localhost' }} {{ F or 'x' }}",
            "new localhost false",
        ),
        ("{{ keys['db/host'] or T }} {{ F[:0] or T }} {{ (T or F) | bool }}", "new 1 true"),
        ("{{ (F and T) | bool }} {{ (T and F) | bool }} {{ (T and T) | bool }}", "false false true"),
        ("{% set d = T and F %}{{ 1 if d else 2 }} {% set d = (F and T) or T %}{{ 1 if d else 2 }}", "2 1"),
        ("{% set d = not F %}{{ d }} {{ not F or F }} {{ (F or T) and T }}", "true true 1"),
    ] {
        let template = template.replace('F', "keys.off").replace('T', "keys['hosts/a']");
        assert_eq!(render(&template).as_deref(), Ok(expected), "{template}");
    }
}

#[test]
fn an_ambiguous_condition_asks_for_its_conversion() {
    for (value, conversion) in [("'NO'", "| bool"), ("'off'", "| bool"), ("keys.empty", "fromjson")] {
        let message = render(&format!("\n{{% if {value} %}}on{{% endif %}}")).unwrap_err();
        assert!(message.starts_with("site.html:2: ") && message.contains(conversion), "{value}: {message}");
    }
}

#[test]
fn a_text_that_is_used_as_a_text_or_converted_gives_its_result() {
    for (template, expected) in [
        ("{{ keys.workers == '4' }} {{ keys.markup == 4 }} {{ keys.workers < '5' }}", "true false true"),
        (
            "{{ keys.workers ~ 2 }} {{ keys.workers + '.' + keys.workers }} {{ keys.workers | length }}",
            "42 4.4 1",
        ),
        ("{{ '0' * (keys.workers | int - 1) }} {{ keys.zero or 'x' }} {{ keys.version[:1] }}", "000 0 1"),
        (
            "{{ keys.allow }} {{ keys.empty | tojson }} {{ keys.ipv6[1:-1] }}",
            r#"["10.0.0.1", "10.0.0.20"] "[]" ::1"#,
        ),
        (
            "{{ keys.workers | int * 2 }} {{ 1 < keys.workers | int < 16 }} {{ 7 - keys.workers | int }}",
            "8 true 3",
        ),
        (
            "{% for a in keys.allow | fromjson if a != '' %}{{ a }};{% else %}none{% endfor %}",
            "10.0.0.1;10.0.0.20;",
        ),
        ("{% for a in [[1, [2]], 3] recursive %}{{ loop(a) if a is sequence else a }}{% endfor %}", "123"),
        ("{% macro m(a, b=2) %}{{ a - b }}{% endmacro %}{% block b %}{{ m(5) }}{% endblock %}", "3"),
        ("{{ {'2': 1, '10': 1} | sort }} {{ ['1', '2'] | max }}", r#"["10", "2"] 2"#),
        (
            "{{ (keys.large | fromjson)[0] }} {{ (keys.large | fromjson)[:2] }}",
            "12345678901234567890123 [12345678901234567890123, -1]",
        ),
        ("{{ 'ann:pä' | b64encode }} {{ env.PATH != '' }}", "YW5uOnDDpA== true"),
    ] {
        assert_eq!(render(template).as_deref(), Ok(expected), "{template}");
    }
}

#[test]
fn yaml_is_a_block_in_which_texts_stay_texts() {
    let value =
        r#"{'a': [{'b': 'NO', 'c': []}, [1, 2.0]], 'd': {'e': none, 'f': {}}, 'g': 'x\n"\u0085', 'h': 1e20}"#;
    let expected = r#""a":
  - "b": "NO"
    "c": []
  - - 1
    - 2.0
"d":
  "e": null
  "f": {}
"g": "x\n\"\u0085"
"h": 100000000000000000000.0"#;
    assert_eq!(render(&format!("{{{{ {value} | toyaml }}}}")).as_deref(), Ok(expected));
    let long = "n".repeat(1024);
    assert_eq!(
        render(&format!("{{{{ {{'{long}': true}} | toyaml }}}}")),
        Ok(format!("? \"{long}\"\n: true"))
    );
}
